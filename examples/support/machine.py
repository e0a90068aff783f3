"""Runs the application on one machine of a fleet: lends the agents on its node, and serves the front end."""

import argparse
import os

import uvicorn
import web

import zenmesh

AGENTS = "triage", "billing", "knowledge"


def lend(node: zenmesh.Client, agent: str, **model: object) -> None:
    """Lend an agent in a closed sandbox. It reaches the model through its node's gateway, which adds the key."""
    settings = {"model_api": "openai", "tokens_per_day": 20_000_000, **model}
    if agent == "billing":
        settings |= {"env": "PAYMENTS_URL", "allow_hosts": [os.environ["PAYMENTS_URL"].removeprefix("http://")]}
    node.lend(agent, f"{agent}:{agent}", **settings)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", required=True, help="the OpenAI model to use, with the node's $OPENAI_API_KEY")
    parser.add_argument("--model-url", help="use this compatible server instead of OpenAI's")
    parser.add_argument("--agents", nargs="*", choices=AGENTS, default=AGENTS, help="lend only these agents")
    parser.add_argument("--host", default="127.0.0.1", help="the front end's address")
    parser.add_argument("--port", type=int, default=8000, help="the front end's port")
    parser.add_argument("--socket", help="listen on this Unix socket instead, for a reverse proxy")
    options = parser.parse_args()

    server = {"model_url": options.model_url} if options.model_url else {}
    with zenmesh.connect() as node:
        for agent in options.agents:
            lend(node, agent, models=[options.model], key_env="OPENAI_API_KEY", **server)
    uvicorn.run(web.create_app(), host=options.host, port=options.port, uds=options.socket, access_log=False)


if __name__ == "__main__":
    main()
