"""The payloads that pass through Temporal: requests, outcomes, activity inputs and results, and query results."""
