"""Takes part in the elections of groups: computes this node's fitness, and runs a campaign for each group."""
