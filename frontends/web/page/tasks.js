// The tasks that this swarm submitted, and the fleet's shared tasks, a page at a time.

import { call } from "./api.js";
import { h } from "./dom.js";
import { ago, briefError, cost, distinct, duration, keyOf, number, shortId, title, tokens } from "./format.js";
import { requestOf, visible } from "./format.js";
import { FIRST_PAGE, hasShared, listTasks, sharedProblem } from "./listing.js";
import { rerunAllButton } from "./rerun.js";
import { stateBadge } from "./reviews.js";
import { fieldsOf, filterBar } from "./task-filters.js";
import { badge, empty, heading, muted, table, tabs, withQuery } from "./widgets.js";

const PAGE = 50;
const STATES = ["Queued", "Running", "Done", "Failed", "Cancelled"];
const RERUNNABLE = ["unresolved", "FAILED", "CANCELLED"];

export async function tasks({ status, query, memo }) {
    const fields = fieldsOf(query);
    const [page, pools] = await Promise.all([
        listTasks(status, fields, PAGE, query),
        memo.types ? [] : call("agents").then(({ agents, offers }) => [...agents, ...offers]),
    ]);
    memo.hosts ||= page.tasks.some((row) => row.caller) || pools.some((row) => row.agent && row.hosted);
    memo.types = distinct([...(memo.types ?? []), ...[...pools, ...page.tasks].map((row) => row.type)]);
    const isPaged = Object.keys(FIRST_PAGE).some((name) => query[name]);
    const { state, unresolved, ...others } = fields;
    const isNarrowed = Object.values(others).some(Boolean);
    const showsCounts = !isNarrowed && !hasShared(status); // `status` counts all of this node's own tasks
    const tab = (name) => [
        name.toUpperCase(),
        [name, showsCounts && [" ", muted(number(status.work?.[`tasks_${name.toLowerCase()}`] ?? 0))]],
    ];
    const nothing =
        unresolved && !isNarrowed
            ? empty("No failed task is waiting to be rerun.")
            : state || isNarrowed || isPaged
              ? empty("No tasks match these filters.")
              : empty(
                    "No tasks yet. Choose New task, or send a repository from a terminal.",
                    'zenmesh task submit --type coder --repo . --text "fix the test"',
                );
    const header = h(
        "header",
        {},
        tabs("state", [["", "All"], ["unresolved", "Needs attention"], ...STATES.map(tab)], query.state ?? ""),
        RERUNNABLE.includes(query.state) && page.tasks.length > 0 && rerunAllButton(status, fields),
    );
    const swarms = status.members.map((row) => row.swarm);
    const older = page.older && withQuery(await page.older());
    const shared = hasShared(status) ? ", and the fleet's shared tasks" : "";
    return [
        heading("Tasks", `Work that ${status.swarm} has submitted${shared}, newest first`),
        sharedProblem(page.problem),
        h(
            "section.card",
            {},
            header,
            filterBar(query, memo.types, swarms, memo.hosts),
            page.tasks.length ? taskTable(page.tasks) : nothing,
        ),
        h(
            "footer.row",
            {},
            isPaged && h("a.button", { href: withQuery(FIRST_PAGE) }, "Newest"),
            older && h("a.button", { href: older, onclick: () => scrollTo(0, 0) }, "Older"),
        ),
    ];
}

function taskTable(rows) {
    const cleanup = ({ state, retried_as, cleanup_state }) =>
        `${retried_as ? `${state.toLowerCase()}, ` : ""}cleanup ${cleanup_state}`;
    const state = (task) =>
        task.state === "RUNNING" && task.progress
            ? badge(task.state, `running ${Math.round(task.progress * 100)}%`)
            : task.review
              ? stateBadge(task.review)
              : task.cleanup_state
                ? badge(task.state, cleanup(task))
                : task.retried_as
                  ? badge("rerun", `${task.state.toLowerCase()}, rerun`)
                  : task.waiting_for === "retry"
                    ? badge("QUEUED", "retrying")
                    : badge(task.state, ["sleeping", "delayed"].find((code) => code === task.reason_code));
    const key = (task) =>
        task.parent
            ? h("span.clip.muted", {}, `subtask of ${shortId(task.parent)}`)
            : task.started_by
              ? h("span.clip.muted", {}, `started by ${shortId(task.started_by)}`)
              : h("span.clip", { title: keyOf(task) }, keyOf(task) || muted(shortId(task.id)));
    const stepOf = ({ current_step, waiting_for, waiting_since_ms }) => {
        const age = duration(Math.max(0, Date.now() - waiting_since_ms));
        return `step ${visible(current_step)} ${waiting_for === "retry" ? "failing" : "running"} for ${age}`;
    };
    const about = (task) => [
        h("a", { href: `#/tasks/${task.id}` }, title(task)),
        task.caller && h("small.clip.muted", {}, requestOf(task)),
        task.hosted && h("small.clip.muted", {}, `hosted by ${task.swarm}`),
        task.session && h("small.clip.muted", {}, `session ${visible(task.session)}`),
        task.current_step && h("small.clip.muted", {}, stepOf(task)),
        task.state === "FAILED" &&
            h("small.clip", { class: task.retried_as ? "muted" : "error" }, briefError(task)),
    ];
    return table(rows, (task) => task.id, [
        ["Key or ID", key, "key mono"],
        ["Task", about, "grow"],
        ["State", state],
        ["Type", (task) => task.type, "wide"],
        ["Swarm", (task) => task.swarm, "wide"],
        ["Cost", (task) => cost(task) ?? (task.usage && `${number(tokens(task.usage))} tokens`), "wide right"],
        ["Duration", (task) => task.ended_ms && duration(task.ended_ms - task.submitted_ms), "wide right"],
        ["Submitted", (task) => ago(task.submitted_ms), "wide right muted"],
    ]);
}
