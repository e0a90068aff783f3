"""The front end. It has no state of its own: chats, replies and pending approvals belong to the fleet."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import anyio
from fastapi import APIRouter, Body, Depends, FastAPI, Header, HTTPException, Query, Request
from fastapi.responses import FileResponse, JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent
from schemas import Claim, Ticket

import zenmesh

MAX_PHOTO_BYTES = 20_000_000

router = APIRouter()


def create_app(home: Path | None = None) -> FastAPI:
    """Create the front end for the node in `home`. By default, find the node as the `zenmesh` command does."""

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, zenmesh.AsyncClient]]:
        async with zenmesh.AsyncClient(home, shared=True) as node:
            yield {"node": node}

    app = FastAPI(lifespan=lifespan, exception_handlers={zenmesh.ZenmeshError: report_error})
    app.include_router(router)
    return app


async def report_error(request: Request, error: Exception) -> JSONResponse:
    is_refusal = isinstance(error, zenmesh.UsageError | zenmesh.Rejected)
    return JSONResponse({"detail": str(error)}, 400 if is_refusal else 503)


async def find_task(request: Request, task_id: str) -> zenmesh.AsyncTask:
    return await request.state.node.task(task_id)


Task = Annotated[zenmesh.AsyncTask, Depends(find_task)]


@router.get("/")
async def index() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@router.post("/tickets")
async def open_ticket(request: Request, ticket: Ticket) -> str:
    """Return the ID of the ticket's task. Posting it again, on any machine, returns that task or reruns a failure."""
    task = await request.state.node.submit(
        "triage", ticket, session=f"chat/{ticket.chat}", key=f"ticket/{ticket.id}", subtask_depth=1, retries=2
    )
    return task.id


@router.post("/claims")
async def open_claim(request: Request, claim: Annotated[Claim, Query()]) -> str:
    """Return the ID of the claim's task. The request's body is the photo."""
    with TemporaryDirectory() as upload:
        async with await anyio.Path(upload, "photo").open("wb") as photo:
            async for part in request.stream():
                if await photo.tell() + len(part) > MAX_PHOTO_BYTES:
                    raise HTTPException(413, "the photo is too large")
                await photo.write(part)
        task = await request.state.node.submit("claims", claim, dir=upload, key=f"claim/{claim.id}", to="warranty")
    return task.id


@router.get("/tasks/{task_id}/reply", response_class=EventSourceResponse)
async def stream_reply(
    task: Task, last_event_id: Annotated[str | None, Header()] = None
) -> AsyncIterator[ServerSentEvent]:
    """Stream the reply. After a lost connection, the browser sends the last event's ID to resume from there."""
    stream = task.stream(after=last_event_id)
    try:
        async for item in stream:
            if isinstance(item, str):
                yield ServerSentEvent(event="token", data=item, id=stream.cursor)
            else:  # a new attempt writes the reply from its beginning
                yield ServerSentEvent(event="reset", data="", id=stream.cursor)
        yield ServerSentEvent(event="done", data="")
    except zenmesh.TaskFailed as error:
        yield ServerSentEvent(event="failed", data=str(error))


@router.get("/approvals")
async def list_approvals(request: Request) -> list[dict[str, str]]:
    return [
        {"text": question["text"], "url": f"/tasks/{question['task']}/approvals/{question['id']}"}
        async for question in request.state.node.questions()
    ]


@router.post("/tasks/{task_id}/approvals/{question_id}")
async def decide(task: Task, question_id: str, approved: Annotated[bool, Body(embed=True)]) -> None:
    await task.answer(question_id, value=approved)
