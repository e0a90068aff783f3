// One lane for each agent, with a bar for each run: this swarm's tasks anywhere, and others' tasks on its agents.

import { h } from "./dom.js";
import { clock, distinct, duration, percent, title } from "./format.js";
import { card, empty, legend, muted, series, tabs } from "./widgets.js";

const WINDOWS = [
    ["", "Fit"],
    ["60", "1 min"],
    ["900", "15 min"],
    ["3600", "1 h"],
    ["86400", "24 h"],
];
const MIN_SPAN_MS = 20_000;
const BY_NUMBER = new Intl.Collator("en", { numeric: true }); // "a-2" before "a-10"

export function lanes(me, pools, tasks, seconds = "") {
    const now = Date.now();
    const all = [
        ...tasks.flatMap(borrowedRuns),
        ...(pools.runs ?? []).filter((run) => run.borrower !== me).map((run) => lentRun(me, run)),
    ];
    const span = Number(seconds) * 1000 || Math.max(MIN_SPAN_MS, ...all.map((run) => now - run.started_ms));
    const start = now - span;
    const runs = all.filter((run) => (run.ended_ms ?? now) > start);
    const types = distinct(all.map((run) => run.type));
    const nameOf = ({ swarm, agent }) => `${swarm} / ${agent}`;
    const byLane = Map.groupBy(runs, nameOf);

    const bar = ({ started_ms, ended_ms, type, failed, text, href }) => {
        const [from, to] = [Math.max(start, started_ms), ended_ms ?? now];
        const style = { left: percent((from - start) / span), width: percent((to - from) / span) };
        const look = `${failed ? "bad" : series(types, type)} ${ended_ms ? "" : "running"}`;
        // The list of tasks leads to the same places, so the keyboard need not pass hundreds of bars.
        return h("a.bar", {
            key: started_ms,
            class: look,
            style,
            href,
            tabindex: -1,
            title: `${text} (${duration(to - started_ms)})`,
        });
    };
    const lane = (name) =>
        h(
            "div.lane",
            { key: name },
            h("span.clip", { title: name }, name),
            h("div.track", {}, byLane.get(name)?.map(bar)),
        );
    const tick = (share) =>
        muted(span > 86_400_000 ? new Date(start + share * span).toLocaleDateString() : clock(start + share * span));
    const names = distinct([...pools.agents.map(nameOf), ...byLane.keys()]).sort(BY_NUMBER.compare);
    const content = h(
        "div.lanes",
        {},
        names.map(lane),
        h("div.lane", {}, h("span"), h("div.axis", {}, [0, 0.5, 1].map(tick))),
        legend([...types.map((type) => [series(types, type), type]), ["bad", "failed"]]),
    );
    return card(
        "Timeline",
        tabs("window", WINDOWS, seconds),
        names.length ? content : empty("No agent activity in this period."),
    );
}

function borrowedRuns(task) {
    return (task.attempts ?? []).map((attempt, index, { length }) => ({
        ...attempt,
        type: task.type,
        failed: index === length - 1 ? task.state === "FAILED" : !["moved", "suspended"].includes(attempt.cause_code),
        text: title(task),
        href: `#/tasks/${task.id}`,
    }));
}

function lentRun(me, run) {
    return { ...run, swarm: me, failed: ["failed", "lost"].includes(run.outcome), text: `For ${run.borrower}` };
}
