// The lending log: who ran what on this swarm's agents, with which models and hosts, and at what cost.

import { stopButton } from "./actions.js";
import { call, may } from "./api.js";
import { h } from "./dom.js";
import { ago, cost, duration, number, shortId, tokens, visible } from "./format.js";
import { badge, card, empty, facts, heading, muted, notice, table, withQuery } from "./widgets.js";

export async function lent({ status, query: { before } }) {
    const { runs, next } = await call("lent/list", { before: before && Number(before) });
    const nothing = empty("No runs yet. Runs are recorded for agents with a model, allowed hosts or a project.");
    return [
        heading("Lent", `Tasks run on ${status.swarm}'s agents in the last 90 days, newest first`),
        h("section.card", {}, runs.length ? runTable(runs.toReversed()) : nothing),
        h(
            "footer.row",
            {},
            before && h("a.button", { href: withQuery({ before: "" }) }, "Newest"),
            next !== null && h("a.button", { href: withQuery({ before: next }) }, "Older"),
        ),
    ];
}

/** Shows each run of one task. Only the owner gets its commands and files. */
export async function lentTask({ id }) {
    const { runs } = await call(may("admin") ? "lent/show" : "lent/list", { task: id });
    return runs.length
        ? runs.toReversed().map(oneRun)
        : h("section.card", {}, empty("No record of this task was found."));
}

const subject = (run) => visible(run.summary) || `Task ${shortId(run.task)}`;

function oneRun(run) {
    const listed = (title, kind) => {
        const [texts, count] = [run[kind] ?? [], run.counts[kind]];
        const lines = texts.map((text) => h("li", {}, visible(text)));
        const counted = texts.length < count ? `${number(texts.length)} of ${number(count)} shown` : number(count);
        return card(title, muted(counted), lines.length > 0 && h("ol.recorded.mono", {}, lines));
    };
    const details = facts({
        Agent: run.agent,
        Models: visible(run.models.join(", ")),
        Tokens: run.usage && number(tokens(run.usage)),
        "Estimated cost": cost(run),
        Duration: run.ended_ms && duration(run.ended_ms - run.started_ms),
    });
    const hosts = [listed("Hosts reached", "hosts"), listed("Hosts blocked", "refused_hosts")];
    return [
        heading(
            subject(run),
            [badge(run.state), ` for ${run.borrower} · ${ago(run.started_ms)}`],
            run.state === "running" && stopButton(run),
        ),
        run.error && notice("bad", "Why it ended:", visible(run.error)),
        run.deleted &&
            notice("idle", "Only counts remain.", `${run.borrower} deleted this task or left the federation.`),
        h(
            "div.split.top-aligned",
            {},
            h("div.stack", {}, listed("Commands", "commands"), listed("Changed files", "files")),
            h("div.stack", {}, card("Details", null, details), hosts),
        ),
    ];
}

function runTable(runs) {
    const line = (label, names) => names.length > 0 && h("p.muted.wrapped", {}, `${label}: ${names.join(", ")}`);
    const work = (run) => [
        h("strong", {}, run.borrower),
        " ",
        h("a", { href: `#/lent/${run.task}` }, subject(run)),
        line("Models", run.models),
        line("Hosts", run.hosts),
        line("Blocked", run.refused_hosts ?? []),
        run.error && h("p.problem", {}, run.error),
    ];
    return table(runs, (run) => `${run.agent} ${run.started_ms} ${run.task}`, [
        ["ID", (run) => shortId(run.task), "wide mono muted"],
        ["Borrower and task", work, "grow"],
        ["State", (run) => badge(run.state), "wide"],
        ["Tokens", (run) => run.usage && number(tokens(run.usage)), "wide right"],
        ["Est. cost", cost, "right"],
        ["Duration", (run) => run.ended_ms && duration(run.ended_ms - run.started_ms), "wide right"],
        ["Started", (run) => ago(run.started_ms), "wide right muted"],
        ["", (run) => run.state === "running" && stopButton(run), "action"],
    ]);
}
