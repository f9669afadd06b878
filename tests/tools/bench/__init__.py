"""`make bench`: what clients see during a replacement, and the cost of an outdated endpoint and of a join."""
