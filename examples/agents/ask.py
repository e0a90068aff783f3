"""An agent that answers questions with a language model that runs on the lender's machine.

It requires mode = "lines" and `pip install torch transformers`. For example:

    zenmesh task submit --type ask --text "What can idle computers do at night?" --wait

The program's argument is the name of a chat model on huggingface.co, which is downloaded on the first start, or a
local directory. Each task is a separate conversation, and the same question always gives the same answer.
"""

from __future__ import annotations

import sys

from transformers import pipeline

from zenmesh.agent import Failed, Task, agent

MODEL = sys.argv[1]
MAX_TOKENS = 500  # per answer

chat = pipeline("text-generation", model=MODEL)


@agent(version=MODEL)
def ask(task: Task) -> str:
    """Answer one question."""
    if not isinstance(task.input, str) or not task.input.strip():
        raise Failed("the input must be a question: use --text")
    [found] = chat([{"role": "user", "content": task.input}], max_new_tokens=MAX_TOKENS, do_sample=False)
    return str(found["generated_text"][-1]["content"])


if __name__ == "__main__":
    ask.run()
