"""Gathers the evidence about a cluster and its members, and decides which responses to believe."""
