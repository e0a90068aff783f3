// The tasks that this swarm submitted, a page at a time. The node filters them.

import { call } from "./api.js";
import { h } from "./dom.js";
import { ago, cost, distinct, duration, number, shortId, title, tokens } from "./format.js";
import { stateBadge } from "./reviews.js";
import { badge, empty, heading, muted, select, table, tabs, withQuery } from "./widgets.js";

const PAGE = 50;
const STATES = ["Queued", "Running", "Done", "Failed", "Cancelled"];

export async function tasks({ status, query, memo }) {
    const { state, type, swarm, before } = query;
    const [page, pools] = await Promise.all([
        call("task/list", { state, type, swarm, before: before && Number(before), limit: PAGE, results: false }),
        memo.types ? [] : call("agents").then(({ agents, offers }) => [...agents, ...offers]),
    ]);
    memo.types = distinct([...(memo.types ?? []), ...[...pools, ...page.tasks].map((row) => row.type)]);
    const counted = (name) => [
        name.toUpperCase(),
        [name, " ", muted(number(status.work?.[`tasks_${name.toLowerCase()}`] ?? 0))],
    ];
    const nothing =
        state || type || swarm || before
            ? empty("No tasks match these filters.")
            : empty(
                  "No tasks yet. Choose New task, or send a repository from a terminal.",
                  'zenmesh task submit --type coder --repo . --text "fix the test"',
              );
    const filters = h(
        "header",
        {},
        tabs("state", [["", "All"], ...STATES.map(counted)], state ?? ""),
        h(
            "div.row",
            {},
            filter("type", memo.types, type),
            filter(
                "swarm",
                status.members.map((row) => row.swarm),
                swarm,
            ),
        ),
    );
    return [
        heading("Tasks", `Work that ${status.swarm} has submitted, newest first`),
        h("section.card", {}, filters, page.tasks.length ? taskTable(page.tasks.toReversed()) : nothing),
        h(
            "footer.row",
            {},
            before && h("a.button", { href: withQuery({ before: "" }) }, "Newest"),
            Boolean(page.next) &&
                h("a.button", { href: withQuery({ before: page.next }), onclick: () => scrollTo(0, 0) }, "Older"),
        ),
    ];
}

function filter(name, options, chosen = "") {
    const onchange = ({ target }) => location.replace(withQuery({ [name]: target.value, before: "" }));
    const known = distinct([...options, chosen].filter(Boolean));
    return select({ "aria-label": `Filter by ${name}`, onchange }, [["", `Any ${name}`], ...known], chosen);
}

function taskTable(rows) {
    const state = (task) =>
        task.state === "RUNNING" && task.progress
            ? badge(task.state, `running ${Math.round(task.progress * 100)}%`)
            : task.review
              ? stateBadge(task.review)
              : badge(task.state);
    return table(rows, (task) => task.id, [
        ["ID", (task) => shortId(task.id), "wide mono muted"],
        ["Task", (task) => h("a", { href: `#/tasks/${task.id}` }, title(task)), "grow"],
        ["State", state],
        ["Type", (task) => task.type, "wide"],
        ["Swarm", (task) => task.swarm, "wide"],
        ["Tokens", (task) => task.usage && number(tokens(task.usage)), "wide right"],
        ["Cost", cost, "wide right"],
        ["Duration", (task) => task.ended_ms && duration(task.ended_ms - task.submitted_ms), "wide right"],
        ["Submitted", (task) => ago(task.submitted_ms), "wide right muted"],
    ]);
}
