// An agent's question or plan in a thread. The argument `task` is false once the question is closed.

import { may } from "./api.js";
import { h } from "./dom.js";
import { visible } from "./format.js";
import { badge } from "./widgets.js";

const UNATTENDED = "nobody is attached"; // the adapter closes a question with this text

/** Returns whether this is a yes/no consent request from the user's node. No text reaches the agent. */
export const isConsent = (id) => id.startsWith("allow-");

export function questionCard({ id, text, fields, answer, schema, optional = [], expires_ms }, task, act) {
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
        const data = new FormData(event.target);
        const answers = Object.fromEntries(fields.map((field, index) => [field.name, chosen(field, index, data) ?? []]));
        const missing = fields.findIndex(({ name }) => !answers[name].length && !optional.includes(name));
        if (missing >= 0) [...event.target.querySelectorAll("fieldset")[missing].elements].at(-1).focus();
        else act("task/answer", { task: task.id, id, answers });
    };
    const expiry = expires_ms && h("small.muted", {}, `Times out on ${new Date(expires_ms).toLocaleString()}`);
    const footer = h("footer.row", {}, expiry, h("button.primary", {}, "Answer"));
    const inputs = fields.map((field, index) => choices(field, index, !schema, optional.includes(field.name)));
    return card(null, fields.length > 0 && h("form", { onsubmit }, inputs, footer));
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
        act("task/answer", { task: task.id, id, approve, text });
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
function choices({ text, options, multiple }, index, isFree, isOptional) {
    const option = ({ label, description }, value) =>
        h(
            "label.option",
            {},
            h("input", { type: multiple ? "checkbox" : "radio", name: `choice ${index}`, value }),
            h("div", {}, h("span", {}, visible(label)), description && h("small.muted", {}, visible(description))),
        );
    const words = options.length ? "Something else" : "Your answer";
    const other = h("input", {
        name: `other ${index}`,
        "aria-label": words,
        placeholder: words,
        autocomplete: "off",
    });
    // One answer is one option or one text: the last that was touched.
    const oninput = ({ target, currentTarget }) => {
        for (const input of multiple ? [] : currentTarget.elements) {
            if (input.type === "radio") input.checked = input === target;
            else if (input !== target) input.value = "";
        }
    };
    const legend = h("legend", {}, visible(text), isOptional && h("small.muted", {}, " (optional)"));
    return h("fieldset", { oninput }, legend, options.map(option), (isFree || !options.length) && other);
}

function chosen({ options, multiple }, index, data) {
    const labels = data.getAll(`choice ${index}`).map((value) => options[value].label);
    const all = [...labels, data.get(`other ${index}`)?.trim()].filter(Boolean);
    return multiple ? all : all[0];
}
