// Resolves one failed task, or all that match a filter: by a rerun, by undoing its steps, or by dismissing it.

import { ask, toast } from "./actions.js";
import { call, may } from "./api.js";
import { h } from "./dom.js";
import { plural, shortId, visible } from "./format.js";
import { matchingIds } from "./listing.js";
import { describeFilters } from "./task-filters.js";
import { button, notice } from "./widgets.js";

const BATCH = 100; // the node's limit for one request
const MAX_REASONS = 3;
const RERUN =
    "A rerun has the same key, input and options, and uses the agent's current release. " +
    "Finished steps and once-only actions are not repeated.";
const PERMANENT = "A rerun receives the same answers and step results, so it fails again unless the agent has changed.";
const DISMISS = "Nothing is undone or deleted. A dismissed task no longer needs attention, but can still be rerun.";
const ACCEPTING = /--accept-warnings` to (.+)/; // in the error of a task that a replay warning has stopped

/** If accepting a warning lets a task continue, returns what that does. Only a hosted agent's owner can accept. */
const effectOfAccepting = (task) => !task.hosted && task.error?.match(ACCEPTING)?.[1];
const causeAndAdvice = ({ error }) => error.split(/\. (?=The task was stopped)/);
const isPermanent = (task) => task.error_code === "failed_permanently";

export function failureNotice(task, isOpen) {
    return [
        isOpen && effectOfAccepting(task)
            ? notice("bad", "Stopped:", causeAndAdvice(task)[0])
            : notice("bad", "Failed:", [task.error, isOpen && isPermanent(task) && `\n${PERMANENT}`]),
        isOpen && task.dismissed && notice("idle", "Dismissed.", "This task no longer needs attention."),
    ];
}

/** Returns the buttons of a failed or cancelled task that has not been run again. */
export function resolveButtons(task) {
    const [effect, hasFailed] = [effectOfAccepting(task), task.state === "FAILED"];
    const action = (verb, text, act, style) =>
        button(verb, () => ask(`${verb}: task ${shortId(task.id)}`, text(), verb, act), style);
    const rerun = (accept_warnings) => async () => {
        const [outcome] = (await call("task/retry", { tasks: [task.id], accept_warnings })).tasks;
        if (!outcome.retried_as) throw new Error(outcome.reason);
        location.hash = `#/tasks/${outcome.retried_as}`;
    };
    const dismiss = () => call("task/dismiss", { tasks: [task.id] });
    const cancel = async () => {
        await call("task/cancel", { task: task.id }).catch((error) => {
            if (error.code !== "task_ended") throw error;
            toast("The task has no steps left to undo.");
        });
        if (!(await call("task/show", { task: task.id, peek: true })).retried_as) await dismiss();
    };
    const aboutAccepting = () => [
        notice("warn", "Stopped:", causeAndAdvice(task)[0]),
        h("p", {}, `First check what the task has done. If you accept the warning, it will ${effect}.`),
    ];
    const aboutCancelling = () =>
        h("p", {}, "If the task has on_cancel handlers, they undo its steps, and it cannot be run again.");
    const aboutRerun = () => [h("p", {}, RERUN), h("p", {}, effect ? causeAndAdvice(task)[1] : isPermanent(task) && PERMANENT)];
    return (
        may("tasks") && [
            hasFailed && !task.dismissed && action("Dismiss", () => h("p", {}, DISMISS), dismiss),
            hasFailed && !task.cleans_up && action("Cancel and undo", aboutCancelling, cancel),
            action("Rerun", aboutRerun, rerun(false), !isPermanent(task) && !effect && "primary"),
            effect && action("Accept and continue", aboutAccepting, rerun(true), "primary"),
        ]
    );
}

/** Each dialog names the filters and the number of tasks. Tasks that fail while it is open are not included. */
export function resolveAllButtons(status, filter) {
    const confirm = (verb, count, content, act) => {
        const label = `${verb} ${count.toLocaleString("en")} ${count === 1 ? "task" : "tasks"}`;
        ask(`${label}?`, [describeFilters(filter), content], label, act);
    };
    const rerunAll = async (found) => {
        const retry = async (dry_run) => (await inBatches("task/retry", found, { dry_run })).flatMap((one) => one.tasks);
        const planned = await retry(true);
        const skipped = planned.filter((outcome) => !outcome.started);
        const count = planned.length - skipped.length;
        if (!count) return toast(skipped[0]?.reason ?? "No matching task is waiting to be rerun.");
        confirm("Rerun", count, [h("p", {}, RERUN), skipped.length > 0 && whySkipped(skipped)], async () => {
            const outcomes = await retry(false);
            const refused = outcomes.filter((outcome) => !outcome.retried_as); // a lost request may have started others
            const rest = refused.length ? ` Skipped ${refused.length}: ${refused[0].reason}` : "";
            toast(`Started ${plural(outcomes.length - refused.length, "task")}.${rest}`);
        });
    };
    const dismissAll = (found) => {
        const count = found.flatMap(([, ids]) => ids).length;
        if (!count) return toast("No matching task needs attention.");
        confirm("Dismiss", count, h("p", {}, DISMISS), () => inBatches("task/dismiss", found));
    };
    const withMatches = (act) => async () => {
        // An incomplete date has no value, so it is missing from `filter`.
        if (counting || ![...document.querySelectorAll(".filters input")].every((one) => one.reportValidity())) return;
        counting = true;
        await matchingIds(status, { ...filter, unresolved: true })
            .then(act)
            .catch((error) => toast(error.message));
        counting = false;
    };
    const buttons = [
        filter.unresolved && button("Dismiss all", withMatches(dismissAll)),
        button("Rerun all", withMatches(rerunAll), "primary"),
    ];
    return may("tasks") && h("div.row", {}, buttons);
}

let counting = false;

async function inBatches(operation, found, fields) {
    const results = [];
    for (const [source, ids] of found) {
        for (let start = 0; start < ids.length; start += BATCH) {
            results.push(await call(operation, { ...source, ...fields, tasks: ids.slice(start, start + BATCH) }));
        }
    }
    return results;
}

function whySkipped(skipped) {
    const lines = skipped.slice(0, MAX_REASONS).map(({ id, reason }) => `\n${shortId(id)}: ${visible(reason ?? "")}`);
    return notice("warn", `${plural(skipped.length, "task")} will be skipped.`, lines);
}
