// The list of conversations, and one of them as a thread.

import { toastOutcome } from "./actions.js";
import { call, carryOut } from "./api.js";
import { composer } from "./composer.js";
import { taskDiff } from "./diff.js";
import { cached, h } from "./dom.js";
import { ago, cost, number, plural, shortId, sum, tokens, visible } from "./format.js";
import { parsed } from "./markdown.js";
import { lateVerdict } from "./questions.js";
import { askedReview, requestedChange } from "./reviews.js";
import { Thread } from "./thread.js";
import { blocksOf, markdownOf, turnContent } from "./turn.js";
import { badge, button, empty, heading, notice, withQuery } from "./widgets.js";

const PAGE = 50;
const LIST_MS = 4000; // refresh interval of the list beside a thread
const OPEN_LINES = 60; // in a longer diff, files start collapsed

export async function conversations({ status, query: { before } }) {
    const page = await call("conversation/list", { limit: PAGE, before: before ? Number(before) : undefined });
    const nothing = empty("No conversations yet. Start one in a repository, then continue it here.", "zenmesh chat");
    return [
        heading("Conversations", `${status.swarm}'s conversations with coding agents, newest first`),
        h(
            "section.card.talks",
            {},
            page.conversations.length ? page.conversations.map((row) => entry(row)) : nothing,
        ),
        h(
            "footer.row",
            {},
            before && h("a.button", { href: withQuery({ before: "" }) }, "Newest"),
            Boolean(page.next) &&
                h("a.button", { href: withQuery({ before: page.next }), onclick: () => scrollTo(0, 0) }, "Older"),
        ),
    ];
}

export async function conversation({ id, memo, signal, redraw }) {
    const thread = (memo.thread ??= new Thread(id));
    await Promise.all([thread.update(), updateList(memo)]);
    thread.follow(signal, redraw);
    const turns = thread.shown.map((turn) => [{ ...turn }, blocksOf(turn)]);
    const trees = (memo.trees = await parsed(markdownOf(turns.flatMap(([, blocks]) => blocks)), memo.trees));
    const act = (operation, fields) => perform(() => call(operation, fields), memo, redraw);
    const { info, changes } = thread;
    const draw = ([turn, blocks]) => {
        const { task, complete, settled } = turn;
        const version = complete && settled && task.revision + 1;
        return [
            cached("article.turn", `turn-${task.id}`, version, () => turnContent(turn, blocks, trees, act)),
            askedReview(task),
            changes?.task.id === task.id &&
                cached("div.turn", "changes", task.id + task.files, () => changed(changes, turn)),
        ];
    };
    const earlier = () => (thread.showEarlier(), redraw());
    const log = h(
        "div.column",
        {},
        turns.length < thread.turns.length && button("Show earlier turns", earlier, "earlier"),
        turns.map(draw),
        info.requested?.map(requestedChange),
        thread.last.state === "DONE" && hasPlan(thread.last) && lateVerdict(thread.last, act),
    );
    const problem = h("div", { role: "alert" }, memo.outcome && notice(...memo.outcome));
    return h(
        "div.chat",
        {},
        h(
            "aside.talks",
            { "aria-label": "Conversations" },
            memo.list.map((row) => entry(row.id === info.id ? { ...row, last_turn: thread.last } : row, info.id)),
        ),
        h(
            "section.thread",
            { key: info.id },
            header(thread),
            h("div.messages", { role: "log", "aria-label": "Thread", tabindex: 0, "data-follow": true }, log),
            h("div.dock", {}, h("div.column", {}, problem, composer(info.id, thread.last, act))),
        ),
    );
}

async function updateList(memo) {
    if (performance.now() - (memo.listAt ?? -Infinity) < LIST_MS) return;
    memo.list = (await call("conversation/list", { limit: PAGE })).conversations;
    memo.listAt = performance.now();
}

/** Carries out one action at a time, and returns whether it worked. The view shows `memo.outcome`. */
export async function perform(act, memo, redraw) {
    if (memo.busy) return false;
    memo.busy = true;
    const view = location.hash;
    const isDone = await carryOut(act, (outcome) => {
        memo.outcome = outcome;
        if (location.hash !== view) toastOutcome(outcome);
        redraw();
    });
    memo.busy = false;
    memo.listAt = null;
    memo.thread?.expire();
    const messages = document.querySelector(".messages");
    messages?.scrollTo(0, messages.scrollHeight);
    redraw();
    return isDone;
}

function changed({ task, ...changes }, { events }) {
    const { diff, problem, warnings = [] } = changes;
    const notes = events.filter(({ kind }) => kind === "stderr").map(({ text }) => text.replace("[zenmesh] ", ""));
    const untold = warnings.filter((warning) => !notes.some((note) => note && warning.endsWith(`: ${note}`)));
    return [
        Boolean(diff || problem) && taskDiff(task, changes, diff?.split("\n").length <= OPEN_LINES),
        untold.map((warning) => notice("warn", "Warning.", warning)),
    ];
}

export const hasPlan = ({ state, plan, question }) => question?.kind === "plan" || (plan && state === "DONE");

function state(task) {
    const { state, question } = task;
    if (question || hasPlan(task)) return badge("queued", hasPlan(task) ? "has a plan" : "has a question");
    if (state === "CANCELLED") return badge(state, "interrupted");
    return state !== "DONE" && badge(state);
}

const titleOf = ({ id, title }) => visible(title) || `Conversation ${shortId(id)}`;
const joined = (...parts) => visible(parts.filter(Boolean).join(" · "));

function entry(row, current) {
    const more = h("span.more", {}, " · ", joined(row.type, plural(row.turn_count, "turn"), cost(row)));
    return h(
        "a",
        { key: row.id, href: `#/conversations/${row.id}`, "aria-current": row.id === current && "page" },
        h("strong.clip", {}, titleOf(row)),
        h("small.muted.clip", {}, joined(row.repository, row.swarm), more),
        state(row.last_turn) || h("small.muted", {}, ago(row.updated_ms)),
    );
}

function header({ info, last, turns }) {
    const spent = turns.map(({ task }) => task).filter(({ usage }) => usage);
    const priced = spent.filter((task) => task.cost?.usd != null);
    const total = {
        usd: priced.length ? sum(priced, (task) => task.cost.usd) : null,
        unpriced_tokens: sum(spent, (task) => task.cost?.unpriced_tokens ?? 0),
    };
    const used = spent.length > 0 && `${number(sum(spent, ({ usage }) => tokens(usage)))} tokens`;
    const agent = [last.type, last.swarm ?? info.swarm].filter(Boolean).join(" from ");
    return h(
        "header",
        {},
        h("a.back", { href: "#/conversations", "aria-label": "All conversations" }),
        h(
            "div",
            {},
            h("h1.clip", {}, titleOf(info)),
            h("small.muted.clip", {}, joined(info.repository, agent, last.model, last.effort)),
        ),
        state(last),
        used &&
            h(
                "small.spent",
                { title: `${used}. The cost is an estimate at list prices.` },
                cost({ cost: total }) ?? used,
            ),
    );
}
