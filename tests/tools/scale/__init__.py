"""`make scale`: measures the resources that many waiting changes consume in the worker and in Temporal."""
