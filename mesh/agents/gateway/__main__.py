"""Start the gateway process. It takes the node's orders on standard input."""

import trio

from mesh.agents.gateway.server import serve

if __name__ == "__main__":
    trio.run(serve)
