// One task: why it waits, its input, its tree, its live output, its result and its changes.

import { abandonButton, cancelButton } from "./actions.js";
import { call, parse } from "./api.js";
import { comparison } from "./comparison.js";
import { perform } from "./conversations.js";
import { hasChanges, taskDiff } from "./diff.js";
import { h } from "./dom.js";
import { eventsCard, merged } from "./events.js";
import { failureNotice, resolveButtons } from "./failures.js";
import { clock, cost, dollars, duration, headline, keyOf, number, plain, pretty } from "./format.js";
import { requestOf, shortId, shorten, visible } from "./format.js";
import { typedQuestionCard } from "./questions.js";
import { askedReview } from "./reviews.js";
import { tracebackCard, treeCard } from "./tree.js";
import { badge, card, empty, facts, heading, meter, notice } from "./widgets.js";

const MAX_RESULT = 100_000; // characters
const MAX_HEADING = 160;
const MAX_AFTER = 20; // links to earlier tasks
const UNSUCCESSFUL = ["FAILED", "CANCELLED"];
const RESTING = ["waits_for_message", "waits_for_caller", "waits_for_owner"];
const TREE_EVERY_MS = 2000; // while the task is unchanged, since a step does not change its revision

export async function task({ id, memo, redraw }) {
    const { task, events } = await follow(id, memo);
    const [tree, input] = await Promise.all([treeOf(task, memo), inputOf(task, memo)]);
    const { questions } = task.question?.schema ? await call("question/list", { task: id }) : { questions: [] };
    const form = async (question) =>
        h("div", { key: question.id }, await typedQuestionCard(question, memo, (act) => perform(act, memo, redraw)));
    const forms = await Promise.all(questions.map(form));
    const ended = task.ended_ms !== null;
    const result = task.result ?? task.output ?? null;
    const standsAlone = !(task.parent || task.continues || task.repo || task.works_on);
    const canRerun = UNSUCCESSFUL.includes(task.state) && !task.retried_as && task.cleanup_state !== "done";
    return [
        heading(
            shorten(headline(task), MAX_HEADING),
            [badge(task.state), " ", ended ? "" : task.note],
            task.conversation && h("a.button", { href: `#/conversations/${task.id}` }, "Open conversation"),
            task.parent && h("a.button", { href: `#/tasks/${task.parent}` }, "Open parent"),
            !ended && (task.cleans_up ? abandonButton(task) : cancelButton(task)),
            canRerun && standsAlone && resolveButtons(task),
        ),
        task.state === "RUNNING" && task.progress > 0 && meter([task.progress, "busy"]),
        task.caller && notice("idle", "Hosted.", `This task serves a ${requestOf(task)}.`),
        task.hosted && notice("idle", "Hosted.", `${task.swarm} runs this task, and keeps its steps, log and subtasks.`),
        forms,
        memo.outcome && h("div", { key: "outcome", role: "alert" }, notice(...memo.outcome)),
        task.state === "QUEUED" &&
            task.reason_code !== "waits_for_answer" &&
            (task.reason_code === "sleeping" && task.wakes_ms
                ? sleepNotice(task)
                : task.starts_ms
                  ? notice("idle", "Delayed until", new Date(task.starts_ms).toLocaleString())
                  : notice(
                      RESTING.includes(task.reason_code) ? "idle" : "warn",
                      "Waiting:",
                      task.reason ?? "looking for an agent",
                  )),
        task.expected_ms > 0 &&
            notice("warn", "An agent will be free by", new Date(task.expected_ms).toLocaleString()),
        task.cleanup_state ? cleanupNotice(task) : task.retried_as && rerunNotice(task),
        task.state === "FAILED" && failureNotice(task, canRerun && standsAlone),
        [...(task.warnings ?? []), ...(memo.changes?.warnings ?? [])]
            .filter((warning) => !task.error?.includes(warning))
            .map((warning) => notice("warn", "Warning.", warning)),
        comparison(task),
        tree && tracebackCard(tree),
        tree && !task.comparison && treeCard(tree),
        h(
            "div.split.top-aligned",
            {},
            h(
                "div.stack",
                {},
                askedReview(task),
                (input !== headline(task) || input.length > MAX_HEADING) && input !== "null" && inputCard(task, input),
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
                (events.length > 0 || !(task.comparison || task.hosted)) && eventsCard(events, task),
            ),
            h("div.stack", {}, details(task)),
        ),
    ];
}

/** Brings `memo` up to date with the task's row and events, and with its result and changes once it has ended. */
async function follow(id, memo) {
    const mayBeRerun = UNSUCCESSFUL.includes(memo.task?.state) && memo.task.retried_state !== "DONE";
    const isInReview = memo.task?.review?.state === "waiting" || memo.task?.review?.revising;
    if (memo.live === false && !mayBeRerun && !isInReview) return memo;
    const { events = [], after = 0 } = memo;
    const news = await call("task/events", { task: id, after, wait_s: 0, typed: true });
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

/** Returns the task's tree, or null if the node cannot read it. */
async function treeOf(task, memo) {
    const version = task.ended_ms ?? `${task.state} ${task.attempt} ${Math.floor(Date.now() / TREE_EVERY_MS)}`;
    if (memo.tree?.version !== version) {
        memo.tree = { version, value: await call("task/tree", { task: task.id }).catch(ifRefused(() => null)) };
    }
    return memo.tree.value;
}

/** Returns the task's full input as text, or `{problem}` if it cannot be shown. */
async function inputOf(task, memo) {
    const decode = ({ input, input_files, json }) => {
        if (input_files) return { problem: "The input is too large to show here." };
        const text = new TextDecoder().decode(Uint8Array.from(atob(input), (byte) => byte.charCodeAt(0)));
        return json ? pretty(parse(text)) : text;
    };
    const refused = ifRefused((error) => ({ problem: error.message }));
    return (memo.input ??= await call("task/input", { task: task.id }).then(decode, refused));
}

/** Returns an error handler that calls `handle` only for a refusal. Other errors are retried by the next redraw. */
const ifRefused = (handle) => (error) => {
    if (!["usage", "rejected", "failed", "storage"].includes(error.kind)) throw error;
    return handle(error);
};

function inputCard(task, input) {
    const command = `zenmesh task input ${shortId(task.id)}`;
    if (input.problem) return card("Input", null, empty(input.problem, command));
    const aside = input.length > MAX_RESULT && h("span.muted", {}, "For the rest, run ", h("code", {}, command));
    return card("Input", aside, h("pre", { tabindex: 0 }, visible(shorten(input, MAX_RESULT))));
}

function sleepNotice({ current_step, wakes_ms }) {
    const time = new Date(wakes_ms).toLocaleString();
    if (!current_step) return notice("idle", "Sleeping until", time);
    return notice("warn", "Retrying.", `Step ${visible(current_step)} has failed. The task resumes at ${time}.`);
}

function cleanupNotice({ cleans_up, cleanup_state, retried_as }) {
    const [style, text] = {
        pending: ["busy", "have not finished yet."],
        done: ["good", "have run."],
        failed: ["bad", "have failed."],
        abandoned: ["warn", "were abandoned."],
    }[cleanup_state];
    const subject = cleans_up ? `This is the cleanup of task ${shortId(cleans_up)}.` : "This task has a cleanup.";
    const label = retried_as ? "Open the cleanup" : "Open the cancelled task";
    const link = h("a", { href: `#/tasks/${retried_as ?? cleans_up}` }, label);
    return notice(style, `${subject} Its on_cancel handlers ${text}`, link);
}

function rerunNotice({ retried_as, retried_state }) {
    const [style, text] = {
        DONE: ["good", "This task was rerun successfully."],
        FAILED: ["warn", "This task was rerun, and failed again."],
        CANCELLED: ["idle", "This task's rerun was cancelled."],
    }[retried_state] ?? ["busy", "This task is being rerun."];
    return notice(style, text, h("a", { href: `#/tasks/${retried_as}` }, "Open the rerun"));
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
        Caller: task.caller,
        [task.caller ? "Claimed user" : "User"]: task.user,
        [task.caller ? "Caller's key" : "Key"]: keyOf(task) && h("span.mono", {}, keyOf(task)),
        Shared: task.shared && "with the fleet",
        Continues: link(task.continues),
        Session: task.session && visible(task.session),
        "Subtask of": link(task.parent),
        "Started by": link(task.started_by),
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
