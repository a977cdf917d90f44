"""Direct server return (DSR): the node forwards packets unchanged, and backends reply to clients directly."""
