// The events of a task: messages, collapsible tool calls, to-do lists, and waits.

import { h } from "./dom.js";
import { number, plain, plural, visible } from "./format.js";
import { card, empty, muted } from "./widgets.js";

const MAX_EVENTS = 1000;
export const AWAITED = { setup: "setup", model: "the model", rate_limit: "a rate limit", check: "the check" };
const MARKS = { pending: "☐", in_progress: "▸", completed: "✔" };
const LINES = ["text", "thought", "tool", "stdout", "stderr", "notice"];
const TALK = { said: "You", question: "Question", plan: "Plan", answered: "Answer" };
const SIGNS = { "+": "added", "-": "removed", "@": "faint" };

/** Returns the newest events, without those that a later one replaces. */
export function merged(events, news, most = MAX_EVENTS) {
    const subject = ({ kind, call, what }) => ["tool_output", "wait", "cost"].includes(kind) && kind + (call ?? what);
    const renewed = new Set(news.map(subject).filter(Boolean));
    const all = [...events.filter((event) => !renewed.has(subject(event))), ...news];
    const line = all.findLast(({ kind }) => ["text", "thought", "partial"].includes(kind));
    return all.filter((event) => event.kind !== "partial" || event === line).slice(-most);
}

export function eventsCard(events, { state, ended_ms }) {
    const rows = folded(events, state === "RUNNING")
        .map(row)
        .filter(Boolean);
    const content = rows.length
        ? h("div.terminal", { role: "log", tabindex: 0 }, h("div", {}, rows))
        : empty(ended_ms === null ? "The agent's activity will appear here." : "The agent produced no output.");
    return card("Output", events.length === MAX_EVENTS && muted(`the last ${number(MAX_EVENTS)} events`), content);
}

/** Joins the events of each tool call into one item, at the call's start. An `active` item is still running. */
export function folded(events, running) {
    const items = [];
    const calls = new Map();
    for (const event of events) {
        const { seq, kind, call, text } = event;
        if (kind === "restart") {
            calls.clear();
            for (const item of items) item.active = false;
        }
        if (call === undefined) {
            const line = kind === "partial" && { kind: event.thought ? "thought" : "text" };
            items.push({ ...event, ...line, active: running && !event.over });
            continue;
        }
        if (kind === "tool_start" || !calls.has(call)) {
            const title = kind === "diff" ? event.path : text || "tool";
            calls.set(call, { seq, kind: "call", title, command: event.command, diffs: [], active: running });
            items.push(calls.get(call));
        }
        if (kind === "diff") calls.get(call).diffs.push(event);
        else if (kind !== "tool_start") calls.get(call).last = event;
    }
    return items;
}

function row(item) {
    const { seq: key, kind, text } = item;
    const line = (shown) => h("div", { key, "data-kind": kind }, shown);
    if (LINES.includes(kind)) return line(plain(text));
    if (kind === "call") return toolCall(item, true);
    if (kind in TALK) return text && line(`${TALK[kind]}: ${text}`);
    if (kind === "restart") return line("The task is continuing in a new process.");
    if (kind === "todos") return todoList(item.items, key);
    if (kind === "wait" && (item.active || text || item.what !== "model")) {
        return line(`${item.active ? "Waiting" : "Waited"} for ${AWAITED[item.what]}${text && ": "}${text}`);
    }
    return null;
}

export function todoList(items, key) {
    const todo = ({ status, text }) =>
        h("li", { class: status }, h("i", {}, `${MARKS[status]} `), h("span", {}, visible(text)));
    return h("ul.todos", { key, "aria-label": "To-do list" }, items.map(todo));
}

/** Shows a tool call. It is unfolded while it runs, after a failure, and with `showDiffs` if it edits files. */
export function toolCall({ seq, title, command, diffs, last, active }, showDiffs) {
    const ended = last?.kind === "tool_end";
    const state = ended ? (last.failed ? "failed" : "done") : active ? "running" : "unfinished";
    const hidden = last?.output ? last.lines - last.output.split("\n").length : 0;
    const note = [
        state !== "done" && !last?.exit_status && state,
        last?.exit_status && `exit status ${last.exit_status}`,
        ...diffs.map(({ added, removed }) => `+${added} −${removed}`),
        state === "done" && last.lines && plural(last.lines, "line"),
    ];
    const printed = [
        command && command !== title ? h("div.faint", {}, `$ ${visible(command)}`) : null,
        hidden > 0 && h("div.faint", {}, `… ${plural(hidden, "earlier line")}`),
        last?.output ? h("div", {}, visible(last.output)) : null,
        diffs.map(({ path, text }) => [
            h("div.faint", {}, visible(path)),
            text.split("\n").map((line) => h("div", { class: SIGNS[line[0]] }, visible(line))),
        ]),
    ];
    const open = ["failed", "running"].includes(state) || (showDiffs && diffs.length > 0);
    // A call that fails gets another key, so it opens even if it was drawn closed.
    return h(
        "details.call",
        { key: `${seq} ${state}`, class: state, open },
        h("summary", {}, h("span", {}, visible(title)), " ", h("small", {}, note.filter(Boolean).join(" · "))),
        h("div.printed", { "data-follow": state === "running" }, printed),
    );
}
