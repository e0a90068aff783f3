// One task: why it waits, its live output, its attempts, its result and its changes.

import { cancelButton } from "./actions.js";
import { call } from "./api.js";
import { diffCard } from "./diff.js";
import { h } from "./dom.js";
import { clock, duration, number, plain, pretty, shortId, shorten, title } from "./format.js";
import { badge, card, empty, facts, heading, meter, muted, notice, tone } from "./widgets.js";

const MAX_EVENTS = 1000;
const MAX_RESULT = 100_000; // characters

export async function task({ id, memo }) {
    const { task, events } = await follow(id, memo);
    const ended = task.ended_ms !== null;
    const result = task.result ?? task.output ?? null;
    return [
        heading(
            shorten(title(task), 160),
            [badge(task.state), " ", ended ? "" : task.note],
            !ended && cancelButton(task),
        ),
        task.state === "RUNNING" && task.progress > 0 && meter([task.progress, "busy"]),
        task.state === "QUEUED" && notice("warn", "Why it waits:", task.reason ?? "it is looking for an agent"),
        task.state === "FAILED" && notice("bad", "Why it failed:", task.error),
        [...(task.warnings ?? []), ...(memo.changes?.warnings ?? [])].map((warning) =>
            notice("warn", "Warning.", warning),
        ),
        h(
            "div.split.top-aligned",
            {},
            h(
                "div.stack",
                {},
                result !== null &&
                    card("Result", null, h("pre", { tabindex: 0 }, shorten(plain(pretty(result)), MAX_RESULT))),
                task.output_files &&
                    notice(
                        "idle",
                        "The result is large.",
                        h("code", {}, `zenmesh task wait ${shortId(task.id)} --raw`),
                    ),
                memo.changes && diffCard(task, memo.changes),
                output(events, ended),
            ),
            h("div.stack", {}, details(task), attempts(task)),
        ),
    ];
}

/** Brings `memo` up to date with the task's row and events, and with its result and changes once it has ended. */
async function follow(id, memo) {
    if (memo.live === false) return memo;
    const { events = [], after = 0 } = memo;
    const news = await call("task/events", { task: id, after, wait_s: 0 });
    const task = news.ended ? await call("task/show", { task: id }) : news.task;
    if (news.ended && task.files && task.sent_files) {
        memo.changes = await call("task/diff", { task: id }).catch((error) => ({ problem: error.message }));
    }
    return Object.assign(memo, {
        task,
        events: [...events, ...news.events].slice(-MAX_EVENTS),
        after: news.next,
        live: !news.ended,
    });
}

function output(events, ended) {
    const lines = events.map(({ seq, kind, text }) => h("div", { key: seq, "data-kind": kind }, plain(text)));
    const content = lines.length
        ? h("div.terminal", { role: "log", tabindex: 0 }, h("div", {}, lines))
        : empty(ended ? "The agent printed nothing." : "What the agent prints appears here.");
    return card("Output", events.length === MAX_EVENTS && muted(`the last ${number(MAX_EVENTS)} lines`), content);
}

function details(task) {
    const link = (id) => id && h("a.mono", { href: `#/tasks/${id}` }, shortId(id));
    const { usage } = task;
    const rows = facts({
        ID: h("span.mono", {}, task.id),
        "Agent type": task.type,
        Priority: task.priority,
        Submitted: new Date(task.submitted_ms).toLocaleString(),
        Took: task.ended_ms && duration(task.ended_ms - task.submitted_ms),
        "Next attempt": task.not_before_ms && clock(task.not_before_ms),
        Tokens: usage && `${number(usage.input_tokens)} in, ${number(usage.output_tokens)} out`,
        "Exit status": task.exit_status,
        Key: task.key !== task.id && h("span.mono", {}, task.key),
        Continues: link(task.continues),
        "Subtask of": link(task.parent),
    });
    return card("Details", null, rows);
}

function attempts({ attempts = [], state }) {
    const item = ({ swarm, agent, started_ms, ended_ms, cause }, index) =>
        h(
            "li",
            { class: index === attempts.length - 1 ? tone(state) : "idle" },
            h("p", {}, h("strong", {}, swarm), " ", agent),
            h(
                "small.muted",
                {},
                [clock(started_ms), duration((ended_ms ?? Date.now()) - started_ms), cause]
                    .filter(Boolean)
                    .join(" · "),
            ),
        );
    return card(
        "Attempts",
        null,
        attempts.length ? h("ol.attempts", {}, attempts.map(item)) : empty("No agent has begun."),
    );
}
