"""The gateway process's entry point. It reads the node's orders from stdin; its argument is a price table."""

import sys

import trio

from mesh.agents.gateway.price_table import use_table

if __name__ == "__main__":
    use_table(*sys.argv[1:2])
    from mesh.agents.gateway.server import serve

    trio.run(serve)
