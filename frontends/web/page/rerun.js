// Reruns one failed task, or all that match a filter.

import { ask, toast } from "./actions.js";
import { call, may } from "./api.js";
import { h } from "./dom.js";
import { plural, shortId, visible } from "./format.js";
import { matchingIds } from "./listing.js";
import { button, notice } from "./widgets.js";

const BATCH = 100; // the node's limit for one request
const MAX_REASONS = 3;
const EXPLANATION =
    "A rerun has the same key, input and options, and uses the agent's current release. " +
    "Finished steps and once-only actions are not repeated.";

export function rerunButton(task) {
    const rerun = async () => {
        const [outcome] = (await call("task/retry", { tasks: [task.id] })).tasks;
        if (!outcome.retried_as) throw new Error(outcome.reason);
        location.hash = `#/tasks/${outcome.retried_as}`;
    };
    const confirm = () => ask(`Rerun task ${shortId(task.id)}?`, h("p", {}, EXPLANATION), "Rerun", rerun);
    return may("tasks") && button("Rerun", confirm, "primary");
}

/** The dialog states how many tasks will start. Tasks that fail while it is open are not included. */
export function rerunAllButton(status, filter) {
    const confirm = async () => {
        const found = await matchingIds(status, { ...filter, unresolved: true });
        const outcomes = await retry(found, true);
        const skipped = outcomes.filter((outcome) => !outcome.started);
        const count = outcomes.length - skipped.length;
        if (!count) return toast(skipped[0]?.reason ?? "No matching task is waiting to be rerun.");
        const rerun = async () => {
            const started = (await retry(found, false)).filter((outcome) => outcome.started);
            toast(`Started ${plural(started.length, "task")}.`);
        };
        const verb = `Rerun ${count.toLocaleString("en")} ${count === 1 ? "task" : "tasks"}`;
        ask(`${verb}?`, [h("p", {}, EXPLANATION), skipped.length > 0 && whySkipped(skipped)], verb, rerun);
    };
    const onclick = async ({ target }) => {
        if (counting) return;
        counting = true;
        target.disabled = true;
        await confirm().catch((error) => toast(error.message));
        counting = target.disabled = false;
    };
    return may("tasks") && button("Rerun all", onclick, "primary");
}

let counting = false; // a redraw enables the button again

async function retry(found, dry_run) {
    const outcomes = [];
    for (const [source, ids] of found) {
        for (let start = 0; start < ids.length; start += BATCH) {
            const tasks = ids.slice(start, start + BATCH);
            outcomes.push(...(await call("task/retry", { ...source, tasks, dry_run })).tasks);
        }
    }
    return outcomes;
}

function whySkipped(skipped) {
    const lines = skipped.slice(0, MAX_REASONS).map(({ id, reason }) => `\n${shortId(id)}: ${visible(reason ?? "")}`);
    return notice("warn", `${plural(skipped.length, "task")} will be skipped.`, lines);
}
