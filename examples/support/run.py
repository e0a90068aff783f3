"""Runs the whole application on this machine: the nodes, the agents, the payment service and the front end."""

import argparse
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import mock_model
import payments
import uvicorn
import web
from fastapi import FastAPI
from machine import lend
from psycopg.conninfo import conninfo_to_dict

import zenmesh

SWARMS = {"support": "triage", "docs": "knowledge", "billing-east": "billing", "billing-west": "billing"}


@contextmanager
def serve(app: FastAPI) -> Iterator[str]:
    """Serve an app in a thread, on a free loopback port, and yield its URL."""
    server = uvicorn.Server(uvicorn.Config(app, log_level="warning", timeout_graceful_shutdown=1))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            thread.join()


def lend_agents(mesh: zenmesh.LocalFederation, **model: object) -> None:
    for swarm, agent in SWARMS.items():
        lend(mesh[swarm], agent, **model)


def lend_claims(node: zenmesh.Client, **model: object) -> None:
    """Host the claims agent. It may reach the database's name and, in case that is private, its address."""
    database = conninfo_to_dict(os.environ["DATABASE_URL"])
    hosts = [
        f"{host}:{database.get('port', 5432)}" for host in (database["host"], socket.gethostbyname(database["host"]))
    ]
    lend(
        node, "claims", to="@fleet", env="DATABASE_URL", allow_hosts=hosts, read=database.get("sslrootcert"), **model
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8000, help="the front end's port")
    parser.add_argument("--model", help="use this OpenAI model, with $OPENAI_API_KEY, instead of the mock")
    parser.add_argument("--claims", action="store_true", help="also handle warranty claims, with $DATABASE_URL")
    options = parser.parse_args()

    with serve(payments.app) as payments_url, serve(mock_model.app) as mock_url:
        os.environ |= {"PAYMENTS_URL": payments_url, "MOCK_KEY": mock_model.KEY}  # the nodes inherit these
        model = {"models": ["mock"], "key_env": "MOCK_KEY", "model_url": mock_url}
        if options.model:
            model = {"models": [options.model], "key_env": "OPENAI_API_KEY"}
        print("Starting the nodes and agents…", flush=True)
        with zenmesh.LocalFederation(*SWARMS, *(["warranty"] if options.claims else [])) as mesh:
            lend_agents(mesh, **model)
            if options.claims:
                lend_claims(mesh["warranty"], **model)
                print(f"To approve claims, run: zenmesh web --home {mesh.directory / 'warranty'}")
            home = mesh.directory / "support"
            print(f"To inspect the tasks, run: zenmesh web --home {home}", flush=True)
            uvicorn.run(web.create_app(home), port=options.port, access_log=False, timeout_graceful_shutdown=1)


if __name__ == "__main__":
    main()
