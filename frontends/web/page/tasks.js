// The tasks that this swarm submitted, and the fleet's shared tasks, a page at a time.

import { call } from "./api.js";
import { h } from "./dom.js";
import { ago, briefError, cost, distinct, duration, keyOf, number, shortId, title, tokens } from "./format.js";
import { requestOf, stepOf, visible } from "./format.js";
import { FIRST_PAGE, countShared, hasShared, listTasks, sharedProblem } from "./listing.js";
import { resolveAllButtons } from "./failures.js";
import { stateBadge } from "./reviews.js";
import { fieldsOf, filterBar } from "./task-filters.js";
import { badge, card, empty, heading, muted, table, tabs, withQuery } from "./widgets.js";

const PAGE = 50;
const STATES = ["Queued", "Running", "Done", "Failed", "Cancelled"];
const RERUNNABLE = ["unresolved", "FAILED", "CANCELLED"];

export async function tasks({ status, query, memo }) {
    const fields = fieldsOf(query);
    const isInvalid = Object.values(fields).some(Number.isNaN);
    const [page, counts, named, pools] = await Promise.all([
        isInvalid ? { tasks: [] } : listTasks(status, fields, PAGE, query),
        countShared(status),
        taskWithId(query.key),
        memo.types ? [] : call("agents").then(({ agents, offers }) => [...agents, ...offers]),
    ]);
    memo.hosts ||= page.tasks.some((row) => row.caller) || pools.some((row) => row.agent && row.hosted);
    memo.types = distinct([...(memo.types ?? []), ...[...pools, ...page.tasks].map((row) => row.type)]);
    const isPaged = Object.keys(FIRST_PAGE).some((name) => query[name]);
    const { state, unresolved, ...others } = fields;
    const isNarrowed = Object.values(others).some(Boolean);
    const count = (name) => (status.work?.[name] ?? 0) + (counts[name] ?? 0);
    const tab = (name) => [
        name.toUpperCase(),
        [name, !isNarrowed && !counts.problem && [" ", muted(number(count(`tasks_${name.toLowerCase()}`)))]],
    ];
    const nothing = isInvalid
        ? empty("The time filter is incomplete: enter a date.")
        : unresolved && !isNarrowed
          ? empty("No failed task needs attention.")
          : state || isNarrowed || isPaged
            ? empty(named ? "No task has such a key." : "No tasks match these filters.")
            : empty(
                  "No tasks yet. Choose New task, or send a repository from a terminal.",
                  'zenmesh task submit --type coder --repo . --text "fix the test"',
              );
    const states = [["", "All"], ["unresolved", "Needs attention"], ...STATES.map(tab)];
    const header = h(
        "header",
        {},
        tabs("state", states, query.state ?? "", FIRST_PAGE),
        RERUNNABLE.includes(query.state) && page.tasks.length > 0 && resolveAllButtons(status, fields),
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
        named && card("Task with this ID", null, taskTable([named])),
        h(
            "footer.row",
            {},
            isPaged && h("a.button", { href: withQuery(FIRST_PAGE) }, "Newest"),
            older && h("a.button", { href: older, onclick: () => scrollTo(0, 0) }, "Older"),
        ),
    ];
}

/** Returns the task whose ID starts with `text`, if there is exactly one. */
async function taskWithId(text = "") {
    const task = text.trim().toLowerCase();
    if (!/^[0-9a-f]{8,32}$/.test(task)) return null;
    return call("task/show", { task, peek: true }).catch(() => null);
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
                    : task.waiting_for === "answer"
                      ? badge("QUEUED", "question")
                      : badge(task.state, ["sleeping", "delayed"].find((code) => code === task.reason_code));
    const key = (task) =>
        task.parent
            ? h("span.clip.muted", {}, `subtask of ${shortId(task.parent)}`)
            : task.started_by
              ? h("span.clip.muted", {}, `started by ${shortId(task.started_by)}`)
              : h("span.clip", { title: keyOf(task) }, keyOf(task) || muted(shortId(task.id)));
    const about = (task) => [
        h("a", { href: `#/tasks/${task.id}` }, title(task)),
        task.caller && h("small.clip.muted", {}, requestOf(task)),
        task.hosted && h("small.clip.muted", {}, `hosted by ${task.swarm}`),
        task.session && h("small.clip.muted", {}, `session ${visible(task.session)}`),
        task.current_step && h("small.clip.muted", {}, stepOf(task)),
        task.question && h("small.clip", {}, task.question.text),
        task.state === "FAILED" &&
            h("small.clip", { class: task.retried_as || task.dismissed ? "muted" : "error" }, briefError(task)),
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
