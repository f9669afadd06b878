"""`make chaos`: runs random changes under random faults on a real cluster, and checks the documented guarantees."""
