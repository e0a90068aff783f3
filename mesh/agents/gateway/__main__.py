"""Start the gateway process. It takes the node's orders on standard input, and a table of prices as its argument."""

import sys

import trio

from mesh.agents.gateway.price_table import use_table

if __name__ == "__main__":
    use_table(*sys.argv[1:2])
    from mesh.agents.gateway.server import serve

    trio.run(serve)
