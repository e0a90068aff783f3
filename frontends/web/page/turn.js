// One turn of a thread: the prompt, what the agent said and did, and how it ended.

import { h } from "./dom.js";
import { AWAITED, folded, todoList, toolCall } from "./events.js";
import { cost, dollars, duration, number, plain, pretty, shortId, tokens, visible } from "./format.js";
import { markdown } from "./markdown.js";
import { planCard, questionCard } from "./questions.js";
import { notice } from "./widgets.js";

const JOINED = { text: "text", thought: "thought", stdout: "output", stderr: "notice", tool: "output" };
const IN_MARKDOWN = ["text", "thought", "plan"];

const commitText = (commit) => `commit ${visible(commit).replace(/^(\w{8})\w*/, "$1")}`;

/** Returns the parts of a turn in order. Lines are joined to messages, and tool calls to groups. */
export function blocksOf({ task, events, result }) {
    const items = folded(events, task.state === "RUNNING");
    const todos = items.findLast(({ kind }) => kind === "todos");
    const blocks = [];
    for (const item of items) {
        const [last, kind] = [blocks.at(-1), JOINED[item.kind] ?? item.kind];
        if (kind === "answered") {
            const asked = blocks.findLast(({ id, kind }) => id === item.id && kind !== "said");
            if (asked) asked.answer = item;
        } else if (kind === "call") {
            if (last?.kind === "calls") last.calls.push(item);
            else blocks.push({ kind: "calls", seq: item.seq, calls: [item] });
        } else if (item.kind in JOINED && last?.kind === kind) last.text += `\n${item.text}`;
        else if (kind === "todos" ? item === todos : isShown(item)) blocks.push({ ...item, kind });
    }
    const { question } = task; // its event may be among those that were not kept
    if (question && !blocks.some(({ id }) => id === question.id)) blocks.push(question);
    return withAnswer(blocks, result ?? null);
}

export const markdownOf = (blocks) => blocks.filter(({ kind }) => IN_MARKDOWN.includes(kind)).map(({ text }) => text);

function isShown({ kind, text, what, over }) {
    if (kind === "wait") return over && ["setup", "check"].includes(what);
    return ["restart", "question", "plan"].includes(kind) || Boolean(text.trim());
}

/** Puts the exact result in place of the message that matches it, or appends it if the events lack it. */
function withAnswer(blocks, result) {
    if (result === null || result === "") return blocks;
    if (typeof result !== "string") return [...blocks, { kind: "output", seq: "result", text: pretty(result) }];
    const bare = (text) => plain(text).replace(/\s+/g, "");
    const answer = bare(result);
    const messages = blocks.filter(({ kind }) => ["text", "plan", "output"].includes(kind));
    const same = messages.findLast(({ text }) => bare(text) === answer);
    if (same) same.text = result;
    else if (!bare(messages.map(({ text }) => text).join("")).includes(answer)) {
        blocks.push({ kind: "text", seq: "result", text: result });
    }
    return blocks;
}

/** Returns the elements of a turn. `trees` has the parsed Markdown of the blocks. `act` sends an operation. */
export function turnContent({ task, prompt, events, cut }, blocks, trees, act) {
    const ended = task.ended_ms !== null;
    const unheard = ended ? [] : (task.words ?? []).filter(({ id, said }) => !said && !isIn(events, id));
    return [
        bubble("prompt", prompt),
        cut && h("p.note", {}, "The beginning of this turn is not shown."),
        blocks.map((block) => h("div", { key: `${block.kind} ${block.seq}` }, shown(block, task, trees, act))),
        unheard.map(({ id, text }) => bubble(id, text, "The agent will receive this at its next step")),
        ended ? ending(task) : activity(task, events),
    ];
}

const isIn = (events, id) => events.some((event) => event.id === id);

function bubble(key, text, pending) {
    const words = h("p.bubble", {}, visible(plain(text)));
    return h("div.mine", { key, class: pending && "pending" }, words, pending && h("small.muted", {}, pending));
}

function shown(block, task, trees, act) {
    const { kind, text } = block;
    const open = task.question?.id === block.id && !block.answer;
    switch (kind) {
        case "text":
            return markdown(text, trees);
        case "thought":
            return h("details.thought", {}, h("summary", {}, "Thinking"), markdown(text, trees));
        case "calls":
            return h(
                "div.calls",
                {},
                block.calls.map((call) => toolCall(call, false)),
            );
        case "todos":
            return todoCard(block.items);
        case "said":
            return bubble(block.id, text);
        case "question":
            return questionCard(block, open && task, act);
        case "plan":
            return planCard(
                block,
                text ? markdown(text, trees) : h("p.note", {}, "The agent sent no text."),
                open && task,
                act,
            );
        case "output":
            return h("pre.output", { tabindex: 0 }, visible(plain(text)));
        case "wait":
            return h("p.note", {}, `Waited for ${AWAITED[block.what]}${text && ": "}${visible(text)}`);
        case "restart":
            return h("p.note", {}, "The turn is continuing in a new process.");
        case "asked":
            return askedCard(block);
        case "notice":
            return h("p.note", {}, visible(plain(text)));
    }
    return null;
}

/** Returns a question to another project, or its answer with the commit and the cost. */
function askedCard(event) {
    const { project, state, text, commit, usd } = event;
    const title = { asked: "Question to", answered: "Answer from" }[state] ?? "No answer from";
    const spent = usd === null ? tokens(event) > 0 && `${number(tokens(event))} tokens` : dollars(usd);
    const details = [commit && commitText(commit), spent].filter(Boolean);
    const name = h("strong", {}, `${title} ${visible(project)}`);
    const head = h("header", {}, name, h("small.muted", {}, details.join(" · ")));
    return h("div.panel", {}, head, h("p", {}, visible(plain(text))));
}

function todoCard(items) {
    const done = items.filter(({ status }) => status === "completed").length;
    const head = h("header", {}, h("strong", {}, "To do"), h("small.muted", {}, `${done} of ${items.length} done`));
    return items.length > 0 && h("div.panel", {}, head, todoList(items));
}

function activity(task, events) {
    if (task.question) return null;
    const wait = events.findLast(({ kind, over }) => kind === "restart" || (kind === "wait" && !over));
    const text =
        task.state === "QUEUED"
            ? `Waiting: ${task.reason ?? "looking for an agent"}`
            : wait?.what
              ? `Waiting for ${AWAITED[wait.what]}${wait.text && ": "}${wait.text}`
              : "Working";
    const seconds = Math.max(1000, Date.now() - task.submitted_ms);
    return h("p.activity", { key: "activity" }, h("i.spinner"), `${visible(text)} · ${duration(seconds)}`);
}

function ending(task) {
    const { state, check, usage } = task;
    const facts = [
        state === "CANCELLED" && "Interrupted",
        check?.status === "passed" && "Check passed",
        task.swarm,
        task.read_only && task.commit && commitText(task.commit),
        duration(task.ended_ms - task.submitted_ms),
        usage && `${number(tokens(usage))} tokens`,
        cost(task),
    ];
    const link = h("a", { href: `#/tasks/${task.id}` }, `task ${shortId(task.id)}`);
    return [
        state === "FAILED" && notice("bad", "This turn failed.", visible(task.error)),
        check?.status === "failed" && [
            notice("bad", "The check failed:", visible(check.command)),
            check.output && h("pre.output", { tabindex: 0 }, visible(plain(check.output))),
        ],
        (task.warnings ?? []).map((warning) => notice("warn", "Warning.", visible(warning))),
        h("p.note", { key: "ending" }, [...facts.filter(Boolean), ""].join(" · "), link),
    ];
}
