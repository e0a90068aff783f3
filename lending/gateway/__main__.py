"""The gateway process's entry point. It takes a price table as its argument, and reads commands from stdin."""

import sys

import trio

from lending.gateway.price_table import use_table

if __name__ == "__main__":
    use_table(*sys.argv[1:2])
    from lending.gateway.server import serve

    trio.run(serve)
