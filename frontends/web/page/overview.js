// The federation in numbers, its map, the newest tasks, and one row for each swarm.

import { call } from "./api.js";
import { h } from "./dom.js";
import { ago, number, plural, shorten, sum, title } from "./format.js";
import { countShared, listTasks, sharedProblem } from "./listing.js";
import { map } from "./map.js";
import { badge, card, empty, heading, meter, muted, notice, table } from "./widgets.js";

const RECENT_MOVE_MS = 10_000;
const MAX_WARNINGS = 2; // the rest are collapsed, so that the tasks stay in view

export async function overview({ status, memo }) {
    const [federation, pools, { tasks }, shared, { leases, lent }, { migrations }] = await Promise.all([
        call("federation/status"),
        call("agents"),
        listTasks(status, {}, 20),
        countShared(status),
        call("leases"),
        call("migrations"),
    ]);
    const running = status.work?.tasks_running
        ? await call("task/list", { state: "RUNNING", limit: 100, results: false })
        : { tasks: [] };
    const reports = new Map(federation.members.map((report) => [report.swarm, report]));
    const swarms = status.members
        .map((member) => describe(member, reports.get(member.swarm), status, pools))
        .sort((a, b) => b.own - a.own || a.name.localeCompare(b.name));
    const borrowed = [...running.tasks, ...leases.filter((lease) => !lease.task)];
    const moves = [...ownMoves(migrations, memo), ...[...tasks, ...running.tasks].flatMap(recentMoves)];
    return [
        heading(status.federation_name, `The federation as seen by ${status.swarm}`),
        alarms(status),
        sharedProblem(shared.problem),
        figures(swarms, (name) => federation.totals[name] + (shared[name] ?? 0)),
        h("div.split", {}, map(swarms, leaseFlows(swarms, borrowed, lent), moves), newest(tasks)),
        card("Swarms", null, swarmTable(swarms)),
    ];
}

export const alarms = ({ swarm, quorum, warnings, without_vote = [] }) => [
    quorum.state !== "QUORATE" &&
        notice(
            "warn",
            without_vote.some((one) => one.swarm === swarm) ? "Members cannot join or leave." : "No quorum.",
            [quorum.reason, quorum.remedy].filter(Boolean).join("; "),
        ),
    warnings.slice(0, MAX_WARNINGS).map(warningNotice),
    warnings.length > MAX_WARNINGS &&
        h(
            "details",
            {},
            h("summary", {}, plural(warnings.length - MAX_WARNINGS, "more warning")),
            h("div.stack", {}, warnings.slice(MAX_WARNINGS).map(warningNotice)),
        ),
];

const warningNotice = (warning) => notice("warn", "Warning.", warning);

/** Returns the data of one swarm. This node's own knowledge overrides the swarm's report, which may be 30 s old. */
function describe(member, report, status, pools) {
    const own = member.swarm === status.swarm;
    const offers = pools.offers.filter((offer) => offer.swarm === member.swarm);
    const offered = sum(offers, (offer) => offer.total);
    const agents = Math.max(offered, report?.status?.agents ?? 0);
    let state = member.health?.state ?? "active"; // health is not tracked while the creator governs alone
    if (["suspected", "failed"].includes(state)) state = "offline"; // a node that was stopped looks the same
    // In a very large federation, a node keeps links to some members only, and does not dial the others.
    const peer = status.peers.find((row) => row.peer_id === member.peer_id);
    if (state === "active" && peer && !member.connected) state = "unreachable";
    if (state === "active" && report?.status?.draining) state = "draining";
    const busy =
        offered === agents && state === "active"
            ? agents - sum(offers, (offer) => offer.free + (offer.failing ?? 0))
            : report?.status?.agents_busy;
    return {
        name: member.swarm,
        project: member.project,
        own,
        trust: own ? null : trustIn(member, status),
        state,
        connected: member.connected || state === "active",
        link: peer?.state === "established" && peer,
        types: [...new Set((own ? pools.agents : (report?.availability?.pools ?? offers)).map((pool) => pool.type))],
        agents,
        busy: member.connected ? (busy ?? 0) : 0,
        answer: report?.answer,
        report: report?.status,
        metrics: report?.metrics,
    };
}

/** Returns why a member may run the tasks that name no lender, or null if it may not. */
function trustIn({ swarm, swarm_id }, { trusted = [], blocked = [], fleet_machines = [] }) {
    if (blocked.includes(swarm)) return null;
    if (fleet_machines.includes(swarm_id)) return "fleet";
    return ["*", swarm, swarm_id].some((entry) => trusted.includes(entry)) ? "trusted" : null;
}

function leaseFlows([own, ...others], borrowed, lent) {
    const reported = (swarm) =>
        Object.entries(swarm.report?.lent ?? {}).map(([to, count]) => ({ from: swarm.name, to, count }));
    return [
        ...borrowed.map(({ swarm }) => ({ from: swarm, to: own.name, count: 1 })),
        ...lent.map(({ swarm }) => ({ from: own.name, to: swarm, count: 1 })),
        ...others
            .filter((swarm) => swarm.busy)
            .flatMap(reported)
            .filter(({ to }) => to !== own.name),
    ];
}

/** Returns the recent moves of this node's agents. Most end between two polls, so each is kept for a while. */
function ownMoves(migrations, memo) {
    memo.seen ??= new Map(migrations.map(({ id }) => [id, 0]));
    for (const { id, state } of migrations)
        if (state === "MOVING" || !memo.seen.has(id)) memo.seen.set(id, Date.now());
    return migrations.filter(
        ({ id, state }) => state !== "ABORTED" && Date.now() - memo.seen.get(id) < RECENT_MOVE_MS,
    );
}

function recentMoves({ attempts = [] }) {
    return attempts
        .slice(1)
        .map((attempt, index) => ({ ...attempts[index], from: attempts[index].swarm, to: attempt.swarm }))
        .filter(({ cause_code, ended_ms }) => cause_code === "moved" && Date.now() - ended_ms < RECENT_MOVE_MS);
}

function figures(swarms, total) {
    const besides = (state) => total(`tasks_${state}`) > 0 && `and ${number(total(`tasks_${state}`))} ${state}`;
    const figure = (label, value, rest) =>
        h("div.card", {}, muted(label), h("p", {}, h("strong", {}, number(value)), " ", muted(rest)));
    return h(
        "div.figures",
        { key: "figures" },
        figure("Swarms online", swarms.filter((swarm) => swarm.connected).length, `of ${swarms.length}`),
        figure(
            "Agents busy",
            sum(swarms, (swarm) => swarm.busy),
            `of ${number(sum(swarms, (swarm) => swarm.agents))}`,
        ),
        figure("Tasks running", total("tasks_running"), besides("queued")),
        figure("Tasks done", total("tasks_done"), besides("failed")),
    );
}

function newest(tasks) {
    const item = (task) =>
        h(
            "a",
            { key: task.id, href: `#/tasks/${task.id}` },
            h("span.clip", {}, title(task)),
            badge(task.state),
            h("small.clip.muted", {}, task.type, task.swarm && ` at ${task.swarm}`, ` · ${ago(task.submitted_ms)}`),
            task.state === "RUNNING" && meter([task.progress, "busy"]),
        );
    const list = tasks.length
        ? h("div.list", {}, tasks.slice(0, 7).map(item))
        : empty("This swarm has not submitted a task yet.");
    return card("Newest tasks", h("a", { href: "#/tasks" }, "All tasks"), list);
}

function swarmTable(swarms) {
    const link = ({ own, link }) => {
        if (!link) return own ? muted("this node") : null;
        const rtt = link.rtt_ms !== null && muted(` ${link.rtt_ms.toFixed(1)} ms`);
        return [link.carried_by ? `relayed by ${link.carried_by}` : "direct", rtt];
    };
    const load = ({ agents, busy }) =>
        agents ? h("span.load", {}, meter([busy / agents, "busy"]), `${busy}/${agents}`) : null;
    const age = (part) => ago(Date.now() - part.age_s * 1000);
    const done = ({ metrics }) =>
        metrics && h("span", { title: `Reported ${age(metrics)}` }, number(metrics.tasks_done));
    return table(swarms, (swarm) => swarm.name, [
        ["Swarm", (swarm) => [h("strong", {}, swarm.name), " ", muted(swarm.project)], "grow"],
        ["Health", (swarm) => badge(swarm.state)],
        ["Agents", (swarm) => shorten(swarm.types.join(", "), 40) || null, "wide"],
        ["Lender", (swarm) => swarm.trust, "wide"],
        ["Load", load],
        ["Connection", link, "wide"],
        ["Tasks done", done, "wide right"],
        ["Reported", ({ report, answer }) => muted(report ? age(report) : answer), "wide right"],
    ]);
}
