// The lender's record: who ran what on this swarm's agents, with which models and hosts, and at what cost.

import { stopButton } from "./actions.js";
import { call } from "./api.js";
import { h } from "./dom.js";
import { ago, cost, duration, number, shortId, tokens } from "./format.js";
import { badge, empty, heading, table, withQuery } from "./widgets.js";

export async function lent({ status, query: { before } }) {
    const { runs, next } = await call("lent/list", { before: before && Number(before) });
    const nothing = empty("Nothing has run yet. Tasks appear here if their agent has a model or allowed hosts.");
    return [
        heading("Lent", `Work on the agents of ${status.swarm} in the last 90 days, newest first`),
        h("section.card", {}, runs.length ? runTable(runs.toReversed()) : nothing),
        h(
            "footer.row",
            {},
            before && h("a.button", { href: withQuery({ before: "" }) }, "Newest"),
            next !== null && h("a.button", { href: withQuery({ before: next }) }, "Older"),
        ),
    ];
}

function runTable(runs) {
    const line = (label, names) => names.length > 0 && h("p.muted.wrapped", {}, `${label}: ${names.join(", ")}`);
    const work = (run) => [
        h("strong", {}, run.borrower),
        " ",
        run.summary || `Task ${shortId(run.task)}`,
        line("Models", run.models),
        line("Hosts", run.hosts),
        run.error && h("p.problem", {}, run.error),
    ];
    return table(runs, (run) => `${run.agent} ${run.started_ms} ${run.task}`, [
        ["ID", (run) => shortId(run.task), "wide mono muted"],
        ["Borrower and task", work, "grow"],
        ["State", (run) => badge(run.state), "wide"],
        ["Tokens", (run) => run.usage && number(tokens(run.usage)), "wide right"],
        ["Est. cost", cost, "right"],
        ["Took", (run) => run.ended_ms && duration(run.ended_ms - run.started_ms), "wide right"],
        ["Began", (run) => ago(run.started_ms), "wide right muted"],
        ["", (run) => run.state === "running" && stopButton(run), "action"],
    ]);
}
