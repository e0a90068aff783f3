// One task: why it waits, its live output, its attempts, its result and its changes.

import { cancelButton } from "./actions.js";
import { call } from "./api.js";
import { comparison } from "./comparison.js";
import { perform } from "./conversations.js";
import { hasChanges, taskDiff } from "./diff.js";
import { h } from "./dom.js";
import { eventsCard, merged } from "./events.js";
import { clock, cost, dollars, duration, number, plain, pretty, shortId, shorten, title } from "./format.js";
import { questionCard } from "./questions.js";
import { askedReview } from "./reviews.js";
import { badge, card, empty, facts, heading, meter, notice, tone } from "./widgets.js";

const MAX_RESULT = 100_000; // characters
const MAX_AFTER = 20; // links to earlier tasks

export async function task({ id, memo, redraw }) {
    const { task, events } = await follow(id, memo);
    const { questions } = task.question?.schema ? await call("question/list", { task: id }) : { questions: [] };
    const act = (operation, fields) => perform(operation, fields, memo, redraw);
    const ended = task.ended_ms !== null;
    const result = task.result ?? task.output ?? null;
    return [
        heading(
            shorten(title(task), 160),
            [badge(task.state), " ", ended ? "" : task.note],
            task.conversation && h("a.button", { href: `#/conversations/${task.id}` }, "Open conversation"),
            !ended && cancelButton(task),
        ),
        task.state === "RUNNING" && task.progress > 0 && meter([task.progress, "busy"]),
        questions.map((question) => h("div", { key: question.id }, questionCard(question, task, act))),
        memo.problem && h("div", { role: "alert" }, notice("bad", "The answer was refused.", memo.problem)),
        task.state === "QUEUED" &&
            task.reason_code !== "waits_for_answer" &&
            notice("warn", "Waiting:", task.reason ?? "looking for an agent"),
        task.expected_ms > 0 &&
            notice("warn", "An agent will be free by", new Date(task.expected_ms).toLocaleString()),
        task.state === "FAILED" && notice("bad", "Failed:", task.error),
        [...(task.warnings ?? []), ...(memo.changes?.warnings ?? [])].map((warning) =>
            notice("warn", "Warning.", warning),
        ),
        comparison(task),
        h(
            "div.split.top-aligned",
            {},
            h(
                "div.stack",
                {},
                askedReview(task),
                result !== null &&
                    result !== "" &&
                    card("Result", null, h("pre", { tabindex: 0 }, shorten(plain(pretty(result)), MAX_RESULT))),
                task.output_files &&
                    notice(
                        "idle",
                        "The result is large.",
                        h("code", {}, `zenmesh task wait ${shortId(task.id)} --raw`),
                    ),
                memo.changes && taskDiff(task, memo.changes),
                (events.length > 0 || !task.comparison) && eventsCard(events, task),
            ),
            h("div.stack", {}, details(task), !task.comparison && attempts(task)),
        ),
    ];
}

/** Brings `memo` up to date with the task's row and events, and with its result and changes once it has ended. */
async function follow(id, memo) {
    if (memo.live === false && memo.task.review?.state !== "waiting" && !memo.task.review?.revising) return memo;
    const { events = [], after = 0 } = memo;
    const asked = { task: id, after, wait_s: 0 };
    // An older node does not know `typed`; any other error recurs on the retry.
    const news = await call("task/events", { ...asked, typed: true }).catch(() => call("task/events", asked));
    const task = news.ended ? await call("task/show", { task: id }) : news.task;
    if (news.ended && hasChanges(task)) {
        memo.changes ??= await call("task/diff", { task: id }).catch((error) => ({ problem: error.message }));
    }
    return Object.assign(memo, {
        task,
        events: merged(events, news.events),
        after: news.next,
        live: !news.ended,
    });
}

function details(task) {
    const link = (id) => id && h("a.mono", { href: `#/tasks/${id}` }, shortId(id));
    const { usage } = task;
    const rows = facts({
        ID: h("span.mono", {}, task.id),
        "Agent type": task.type,
        Priority: task.priority,
        Submitted: new Date(task.submitted_ms).toLocaleString(),
        Duration: task.ended_ms && duration(task.ended_ms - task.submitted_ms),
        "Next attempt": task.not_before_ms && clock(task.not_before_ms),
        Tokens: usage && `${number(usage.input_tokens)} in, ${number(usage.output_tokens)} out`,
        "Cached tokens": task.cost?.cache_read_tokens > 0 && number(task.cost.cache_read_tokens),
        "Estimated cost": cost(task),
        Limits: limits(task),
        "Exit status": task.exit_status,
        Key: task.key !== task.id && h("span.mono", {}, task.key),
        Continues: link(task.continues),
        "Subtask of": link(task.parent),
        Step: task.name,
        After: task.after?.length > 0 && task.after.slice(0, MAX_AFTER).map((id) => [link(id), " "]),
    });
    return card("Details", null, rows);
}

function limits({ limits }) {
    const { max_tokens, max_usd, conversation_usd } = limits ?? {};
    const set = [
        max_tokens && `${number(max_tokens)} tokens`,
        max_usd && dollars(max_usd),
        conversation_usd && `${dollars(conversation_usd)} for the conversation`,
    ];
    return set.filter(Boolean).join(", ") || null;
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
        attempts.length ? h("ol.attempts", {}, attempts.map(item)) : empty("No attempts yet."),
    );
}
