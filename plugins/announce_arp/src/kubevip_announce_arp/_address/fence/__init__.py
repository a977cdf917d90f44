"""The fence: nftables rules that block a virtual IP unless its holder keeps renewing a timed key."""
