"""The warranty team's hosted agent. It receives a photo of the damage, and keeps its records in Postgres."""

import hashlib
import os

from openai import AsyncOpenAI
from psycopg_pool import ConnectionPool
from schemas import Claim

from zenmesh.agent import Failed, Task, agent

database = ConnectionPool(os.environ["DATABASE_URL"], open=True, check=ConnectionPool.check_connection)
model = AsyncOpenAI()


def register(claim: Claim, photo: str) -> bool:
    """Record the claim, and return False if its ID or its photo already belongs to another claim."""
    row = claim.id, claim.item, photo
    with database.connection() as connection:
        connection.execute("INSERT INTO claims VALUES (%s, %s, %s) ON CONFLICT DO NOTHING", row)
        return connection.execute("SELECT FROM claims WHERE (id, item, photo) = (%s, %s, %s)", row).rowcount == 1


async def summarize(problem: str) -> str:
    prompt = {"role": "user", "content": f"Summarize this complaint in one sentence: {problem}"}
    answer = await model.chat.completions.create(model=os.environ["ZENMESH_MODEL"], messages=[prompt], max_tokens=40)
    return answer.choices[0].message.content


def ship(claim: Claim) -> None:
    """Take a replacement from the stock. A crash may repeat the step, so its transaction is idempotent."""
    with database.connection() as connection:
        if connection.execute("UPDATE claims SET shipped = true WHERE id = %s AND NOT shipped", [claim.id]).rowcount:
            taken = connection.execute(
                "UPDATE stock SET units = units - 1 WHERE item = %s AND units > 0", [claim.item]
            )
            if not taken.rowcount:
                raise Failed(f"{claim.item} is out of stock")


@agent(hosted=True, concurrency=20)
async def claims(task: Task, claim: Claim) -> str:
    """Replace a damaged item. The request's directory must contain the file `photo`."""
    with (task.dir / "photo").open("rb") as file:
        photo = hashlib.file_digest(file, "sha256").hexdigest()
    if not await task.step_async("register", register, claim, photo):
        raise Failed("this claim or its photo has already been submitted", retry=False)
    summary = await task.step_async("summarize", summarize, claim.problem, retries=2)
    if not await task.ask_async(f"Replace the {claim.item} of claim {claim.id}? {summary}", answer_type=bool):
        raise Failed("the claim was declined", retry=False)
    await task.step_async("ship", ship, claim)
    task.write(reply := f"A new {claim.item} is on its way.")
    return reply
