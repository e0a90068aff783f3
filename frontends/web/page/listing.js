// Lists this node's tasks and questions together with those that belong to the whole fleet.

import { call } from "./api.js";
import { notice } from "./widgets.js";

const SHARED_TIMEOUT_MS = 4000; // without a majority, the node takes longer to refuse
const END = "end"; // the cursor of a list that has no more pages
const CURSORS = ["before", "shared_before"];
const MAX_PAGE = 1000;

/** The query parameters that lead to the first page. */
export const FIRST_PAGE = Object.fromEntries(CURSORS.map((name) => [name, ""]));

/** Returns true if the fleet has ever had a shared task. Asking for shared tasks before that would start an election. */
export const hasShared = (status) => Boolean(status.shared_tasks?.leader);

const sourcesOf = (status) => (hasShared(status) ? [{}, { shared: true }] : [{}]);

/** Only the node has requests to hosted agents, and a 0.11 leader would refuse `with_requests`. */
const listFrom = (source, fields, signal) =>
    call("task/list", { ...fields, ...source, with_requests: source.shared ? undefined : true, results: false }, signal);

/** Returns the result for the node and the result for the fleet. If only the fleet fails, its result is `{problem}`. */
export function fromBoth(status, ask) {
    const [own, shared] = sourcesOf(status);
    return Promise.all([ask(own, null, 0), ...(shared ? [askFleet((signal) => ask(shared, signal, 1))] : [])]);
}

let outage = null; // the last problem, until a request succeeds
let probe = null;

/** During an outage, this returns immediately and repeats one request in the background. */
function askFleet(ask) {
    const attempt = async () => {
        const signal = AbortSignal.timeout(SHARED_TIMEOUT_MS);
        try {
            const result = await ask(signal);
            outage = null;
            return result;
        } catch (error) {
            if (error.kind === "usage") return { problem: error.message }; // other requests may succeed
            return (outage = { problem: signal.aborted ? "The fleet's leader is not responding." : error.message });
        }
    };
    if (!outage) return attempt();
    probe ??= attempt().finally(() => (probe = null));
    return outage;
}

/** Returns the numbers of the fleet's shared tasks, named as in `status.work`, or `{problem}`. */
export const countShared = (status) =>
    hasShared(status) ? askFleet((signal) => call("task/counts", { shared: true }, signal)) : {};

export const sharedProblem = (problem) => problem && notice("warn", "Shared tasks are not shown.", problem);

/**
 * Returns up to `limit` tasks that match `fields`, newest first, from the page that `query` selects.
 * `older` is a function that returns the query for the next page, or null on the last page.
 */
export async function listTasks(status, fields, limit, query = {}) {
    const cursors = CURSORS.map((name) => query[name]);
    const read = async (source, signal, index, count = limit) => {
        if (cursors[index] === END) return { tasks: [], next: null };
        const before = cursors[index] ? Number(cursors[index]) : undefined;
        return listFrom(source, { ...fields, before, limit: count }, signal);
    };
    const pages = await fromBoth(status, read);
    const rest = pages.map(({ tasks = [] }) => [...tasks]);
    const tasks = [];
    while (tasks.length < limit && rest.some((rows) => rows.length)) {
        const newest = (rows) => rows.at(-1)?.submitted_ms ?? -1;
        tasks.push(rest.reduce((best, rows) => (newest(rows) > newest(best) ? rows : best)).pop());
    }
    const cursorOf = async ({ tasks, next }, index) => {
        const shown = (tasks?.length ?? 0) - rest[index].length;
        if (tasks && !rest[index].length) return next ?? END;
        return shown ? (await read(sourcesOf(status)[index], null, index, shown)).next : cursors[index];
    };
    const older = async () =>
        Object.fromEntries((await Promise.all(pages.map(cursorOf))).map((next, index) => [CURSORS[index], next]));
    const hasMore = pages.some((page, index) => page.next || rest[index].length);
    return { tasks, older: hasMore ? older : null, problem: pages[1]?.problem };
}

/** Returns the IDs of all matching tasks, oldest first, as `[source, ids]` for the node and for the fleet. */
export function matchingIds(status, fields) {
    const readAll = async (source) => {
        let [ids, before] = [[], undefined];
        do {
            const page = await listFrom(source, { ...fields, before, limit: MAX_PAGE });
            [ids, before] = [[...page.tasks.map(({ id }) => id), ...ids], page.next];
        } while (before);
        return [source, ids];
    };
    return Promise.all(sourcesOf(status).map(readAll));
}
