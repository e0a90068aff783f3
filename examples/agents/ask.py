"""An agent that answers with a language model, on the machine that lends it.

It speaks JSON lines (mode = "lines"), needs `pip install torch transformers`, and takes tasks such as

    zenmesh task submit --type ask --text "What can idle computers do at night?" --wait

Its argument names the model: one of huggingface.co that is made for conversations, or a directory. The first start
downloads it. Each task is a conversation of its own, and the same question gives the same answer.
"""

from __future__ import annotations

import sys

from transformers import pipeline

from zenmesh.agent import Failed, Task, agent

MODEL = sys.argv[1]
MOST_TOKENS = 500  # the longest answer

chat = pipeline("text-generation", model=MODEL)


@agent(version=MODEL)
def ask(task: Task) -> str:
    """Answer one question."""
    if not isinstance(task.input, str) or not task.input.strip():
        raise Failed("the input is no question: write a text in quotes")
    [found] = chat([{"role": "user", "content": task.input}], max_new_tokens=MOST_TOKENS, do_sample=False)
    return str(found["generated_text"][-1]["content"])


if __name__ == "__main__":
    ask.run()
