// The message field below a thread. A message steers a running turn, answers a question, or starts the next turn.
//
// The tab stores the draft with an idempotency key, so it survives a reload, and a retry does not send it twice.

import { may } from "./api.js";
import { h } from "./dom.js";
import { isConsent } from "./questions.js";
import { submitOnEnter } from "./widgets.js";

const PURPOSES = {
    question: ["Answer in your own words", "Send answer"],
    plan: ["Or ask for changes", "Ask for changes"],
    running: ["Steer the agent while it works", "Send"],
    ended: ["Reply to the agent", "Send"],
};

/** Returns the message form. `act` sends an operation, and returns whether it succeeded. */
export function composer(conversation, task, act) {
    if (!may("tasks")) return h("p.note.center", {}, "This login is read-only.");
    const place = `draft ${conversation}`;
    const draft = () => JSON.parse(sessionStorage.getItem(place)) ?? { text: "" };
    const keep = (text) => sessionStorage.setItem(place, JSON.stringify({ text, key: crypto.randomUUID() }));
    const { ended_ms } = task;
    const question = task.question && !isConsent(task.question.id) ? task.question : null;
    const [placeholder, verb] = PURPOSES[question?.kind ?? (ended_ms === null ? "running" : "ended")];

    const onsubmit = async (event) => {
        event.preventDefault();
        const field = event.target.elements.message;
        const { text, key } = draft();
        if (!text.trim()) return field.focus();
        const approve = question?.kind === "plan" ? false : undefined;
        const [operation, fields] = question ? ["task/answer", { id: question.id, approve }] : ["task/say", { key }];
        if (!(await act(operation, { task: task.id, text: text.trim(), ...fields }))) return;
        if (field.value.startsWith(text)) keep((field.value = field.value.slice(text.length))); // more may be typed
    };
    const oninput = ({ target }) => keep(target.value);
    const stop = () => act("task/cancel", { task: task.id });
    const field = { name: "message", rows: 2, placeholder, "aria-label": "Message", oninput, onkeydown: submitOnEnter };
    return h(
        "form.composer",
        { onsubmit },
        h("textarea", field, draft().text),
        ended_ms === null &&
            h("button.stop", {
                key: "stop",
                type: "button",
                title: "Interrupt",
                "aria-label": "Interrupt",
                onclick: stop,
            }),
        h("button.primary.send", { key: "send", title: verb, "aria-label": verb }),
    );
}
