"""Fault injection for real processes: lost responses, frozen members, killed leaders and workers, slow peers."""
