// An agent's question or plan. The argument `task` is false once the question is closed.

import { call, may, withJson } from "./api.js";
import { h } from "./dom.js";
import { visible } from "./format.js";
import { badge, button, submitOnEnter } from "./widgets.js";

const UNATTENDED = "nobody is attached"; // the adapter closes a question with this text
const ASKED_AGAIN = "\n\nThe previous answer was invalid: "; // a worker appends this to its question

/** Returns whether this is a yes/no consent request from the user's node. No text reaches the agent. */
export const isConsent = (id) => id.startsWith("allow-");

export function questionCard({ id, text, fields, answer }, task, act) {
    const lead = !fields.some((field) => field.text === text) && text && h("p", {}, visible(text));
    const card = (state, ...content) => panel("Question", task, state, lead, content);
    if (!task || !may("tasks")) {
        const unquoted = fields.filter((field) => !answer?.text.includes(field.text));
        const asked = unquoted.map((field) => h("p", {}, visible(field.text)));
        return card(
            !task && (answer?.text && answer.text !== UNATTENDED ? badge("done", "answered") : badge("not answered")),
            asked,
            reply(answer),
        );
    }
    if (isConsent(id)) {
        const say = (approve) => () => act("task/answer", { task: task.id, id, approve });
        const no = h("button", { key: `no ${id}`, onclick: say(false) }, "No");
        const yes = h("button.primary", { key: `yes ${id}`, onclick: say(true) }, "Yes");
        return card(null, h("footer.row", {}, no, yes));
    }
    const onsubmit = (event) => {
        event.preventDefault();
        const entries = entriesOf(fields, event.target).map((entry) => entry.filter((text) => text.trim()));
        const missing = entries.findIndex((entry) => !entry.length);
        if (missing >= 0) return markMissing([...event.target.querySelectorAll("fieldset")[missing].elements].at(-1));
        const answer = ({ name, multiple }, index) => [name, multiple ? entries[index] : entries[index][0]];
        act("task/answer", { task: task.id, id, answers: Object.fromEntries(fields.map(answer)) });
    };
    const inputs = fields.map((field, index) => fieldset({ ...field, label: field.text }, index, true));
    const footer = h("footer.row", {}, h("button.primary", {}, "Answer"));
    return card(null, fields.length > 0 && h("form", { onsubmit }, inputs, footer));
}

function markMissing(input) {
    input.setCustomValidity("Answer this question too.");
    input.reportValidity();
    input.form.addEventListener("input", () => input.setCustomValidity(""), { once: true });
}

/** Returns the form for a worker's typed question. `perform` carries out the function that sends the answer. */
export async function typedQuestionCard(question, memo, perform) {
    const { id, task, text, schema, expires_ms } = question;
    if (!may("tasks")) return questionCard(question, true);
    const form = (memo[id] ??= await call("question/form", { schema }));
    const subject = JSON.stringify([task, schema, text.split(ASKED_AGAIN)[0]]);
    form.draft ??= (text.includes(ASKED_AGAIN) && memo[subject]) || form.fields.map((field) => field.initial);
    const onsubmit = async (event) => {
        event.preventDefault();
        const { target } = event;
        const entries = (memo[subject] = entriesOf(form.fields, target));
        const isSent = await perform(async () => {
            const { value } = Object.assign(form, await call("question/form", { schema, entries }));
            if (value === null) throw new Error("Nothing was sent. Correct the marked fields.");
            await call("task/answer", withJson({ task, id }, "value", value));
        });
        const invalid = isSent ? -1 : form.fields.findIndex((field) => field.problem);
        target.querySelectorAll("fieldset")[invalid]?.elements[0].focus();
    };
    const inputs = form.fields.map((field, index) => fieldset({ ...field, initial: form.draft[index] }, index, false));
    const expiry = expires_ms && h("small.muted", {}, `Times out on ${new Date(expires_ms).toLocaleString()}`);
    const footer = h("footer.row", {}, expiry, h("button.primary", {}, "Answer"));
    return panel("Question", true, null, h("p", {}, text), h("form", { onsubmit }, inputs, footer));
}

export function planCard({ id, answer }, plan, task, act) {
    const judged = { true: badge("approved"), false: badge("rejected") }[answer?.approved] ?? badge("no decision");
    return panel("Plan", task, !task && judged, plan, task ? verdict(task, id, act) : reply(answer));
}

/** Asks for a verdict on a plan whose turn ended because nobody was attached. The verdict begins the next turn. */
export function lateVerdict(task, act) {
    const text = h("p", {}, "The agent has not made any changes yet. Approve its plan to let it start.");
    return panel("Your decision", true, null, text, verdict(task, undefined, act));
}

function verdict(task, id, act) {
    const judge = (form, approve) => {
        const text = form.elements.comment.value.trim() || undefined;
        const key = id ? undefined : crypto.randomUUID(); // so that a repetition does not start a second turn
        act("task/answer", { task: task.id, id, approve, text, key });
    };
    const onsubmit = (event) => {
        event.preventDefault();
        judge(event.target, false);
    };
    const words = "What should change?";
    return (
        may("tasks") &&
        h(
            "form.verdict",
            { onsubmit },
            h("input", { name: "comment", "aria-label": words, placeholder: words, autocomplete: "off" }),
            h("button", {}, "Reject"),
            h("button.primary", { type: "button", onclick: ({ target }) => judge(target.form, true) }, "Approve"),
        )
    );
}

function panel(title, open, state, ...content) {
    const head = h("header", {}, h("strong", {}, title), open ? badge("open", "awaiting an answer") : state);
    return h("section.panel", { class: open && "open", "aria-label": title }, head, content);
}

const reply = (answer) => Boolean(answer?.text) && h("p.reply", {}, visible(answer.text));

/** A typed answer must be one of its options, so it gets no text input besides them (`isFree` is false). */
function fieldset({ label, hint, options, multiple, initial = [], template, problem }, index, isFree) {
    const type = multiple ? "checkbox" : "radio";
    const option = ({ label, description }, value) =>
        h(
            "label.option",
            {},
            h("input", { type, name: `choice ${index}`, value, checked: initial.includes(label) }),
            h("div", {}, h("span", {}, label), description && h("small.muted", {}, description)),
        );
    const prompt = options.length ? "Something else" : "Your answer";
    const text = { name: `other ${index}`, "aria-label": prompt, autocomplete: "off", "aria-invalid": problem && "true" };
    // `h` would spell out control characters, which would change the answer.
    const area = (selector, more) => h(selector, { ...text, ...more }, new Text(initial[0] ?? ""));
    const other = isFree
        ? h("input", { ...text, placeholder: prompt })
        : template || initial[0]?.includes("\n")
          ? area("textarea.mono", { rows: 6 })
          : area("textarea.growing", { rows: 1, placeholder: !label && prompt, onkeydown: submitOnEnter });
    const insert = ({ target }) => (target.form.elements[text.name].value = template);
    // One answer is one option or one text: the last that was touched.
    const oninput = ({ target, currentTarget }) => {
        for (const input of multiple ? [] : currentTarget.querySelectorAll("input")) {
            if (input.type === "radio") input.checked = input === target;
            else if (input !== target) input.value = "";
        }
    };
    return h(
        "fieldset",
        { oninput },
        h("legend", {}, label, problem && h("span.problem", {}, label && " – ", problem)),
        hint && h("small.muted", {}, hint),
        options.map(option),
        (isFree || !options.length) && other,
        template && button("Insert a template", insert),
    );
}

/** Returns the selected options and the text of each field. */
function entriesOf(fields, form) {
    const data = new FormData(form);
    return fields.map(({ options }, index) => {
        const labels = data.getAll(`choice ${index}`).map((value) => options[value].label);
        return [...labels, data.get(`other ${index}`)].filter(Boolean);
    });
}
