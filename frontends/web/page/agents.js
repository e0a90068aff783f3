// The agents view: a timeline, this swarm's agents and their migrations, and other swarms' offers.

import { drainButton, moveButton } from "./actions.js";
import { call } from "./api.js";
import { directory } from "./directory.js";
import { h } from "./dom.js";
import { distinct, duration, visible } from "./format.js";
import { lanes } from "./lanes.js";
import { listTasks } from "./listing.js";
import { badge, card, empty, heading, meter, muted, notice, table } from "./widgets.js";

const MAX_REPEATS = 8;

export async function agents({ status, query }) {
    const [pools, { tasks }, { migrations }, { members }] = await Promise.all([
        call("agents"),
        listTasks(status, {}, 200),
        call("migrations"),
        call("federation/agents"),
    ]);
    const others = members.filter((row) => row.swarm_id !== status.swarm_id && row.pools.length > 0);
    const rows = mergeRepeats(pools.agents);
    return [
        heading(
            "Agents",
            `Agents that ${status.swarm} runs or borrows`,
            (pools.draining || pools.agents.length > 0) && drainButton(pools.draining),
        ),
        pools.draining && notice("warn", "Draining.", "This swarm is not accepting new tasks."),
        pools.pools?.map(
            ({ type, problem, remedy }) =>
                problem && notice("bad", `${type} has no sandbox.`, [problem, remedy].filter(Boolean).join("; ")),
        ),
        pools.pools?.map(({ type, notes = [] }) => notes.map((note) => notice("idle", `${type}:`, note))),
        lanes(status.swarm, { ...pools, agents: rows.filter((row) => !row.last) }, tasks.toReversed(), query.window),
        card("Your agents", null, own({ ...pools, agents: rows }, status)),
        migrations.length > 0 && card("Moves", null, moves(migrations)),
        pools.projects?.length > 0 &&
            card("Projects", muted("They receive your prompt, but no files"), projects(pools.projects)),
        card(
            "Offered to you",
            muted("A lender sees your files, and the commands and hosts of your tasks"),
            offers(pools),
        ),
        others.length > 0 && card("Agents of other swarms", null, directory(others)),
    ];
}

// A pool can have thousands of slots. A long run of identical idle ones becomes one row, whose `last` names its end.
function mergeRepeats(rows) {
    const runs = [];
    for (const row of rows) {
        const run = runs.at(-1);
        const repeats = run && ["type", "state", "for", "problem"].every((field) => run[0][field] === row[field]);
        if (repeats && row.state !== "busy") run.push(row);
        else runs.push([row]);
    }
    return runs.flatMap((run) => (run.length > MAX_REPEATS ? [{ ...run[0], last: run.at(-1).agent }] : run));
}

function own({ agents, pools = [] }, status) {
    if (!agents.length)
        return empty("This swarm is not lending agents yet.", "zenmesh lend coder --preset claude --key-file FILE");
    const others = distinct(
        status.members.filter((row) => row.connected && row.swarm !== status.swarm).map((row) => row.swarm),
    );
    const name = (row) => [
        h("strong", {}, row.last ? `${row.agent} to ${row.last}` : row.agent),
        about(row),
        row.problem && h("p.problem", {}, row.problem),
    ];
    return table(agents, (row) => row.agent, [
        ["Agent", name, "grow"],
        ["State", (row) => badge(row.state)],
        ["Working for", (row) => row.for, "wide"],
        ["Sandbox", (row) => pools.find((pool) => pool.type === row.type)?.isolation, "wide"],
        ["Cost", (row) => row.cost, "wide right"],
        ["", (row) => row.state === "busy" && !row.works_on && moveButton(row.agent, others), "action"],
    ]);
}

function about({ about, works_on, hosted, trusted, swarm }) {
    return [
        trusted === false &&
            h("p.muted.wrapped", {}, `Not trusted: used only if selected, or after: zenmesh trust ${swarm}`),
        about && h("p.wrapped", {}, visible(about)),
        hosted && h("p.muted.wrapped", {}, `Hosted: ${swarm} keeps the steps and approvals of each request.`),
        works_on && h("p.muted.wrapped", {}, `Works on ${swarm}'s project. ${swarm} reviews each change.`),
    ];
}

function projects(rows) {
    const name = (row) => [
        h("strong", {}, visible(row.name)),
        row.about && h("p.wrapped", {}, visible(row.about)),
        row.unavailable && h("p.problem", {}, visible(row.unavailable)),
    ];
    const takes = (row) => [row.answers && "questions", row.takes_changes && "changes"].filter(Boolean).join(", ");
    return table(rows, (row) => row.name, [
        ["Project", name, "grow"],
        ["Accepts", takes],
        ["Commit", ({ commit }) => commit && h("code", {}, commit.replace(/(?<=^\w{8})\w+/, "")), "wide"],
    ]);
}

function moves(migrations) {
    return table(migrations.slice(-10).reverse(), (row) => row.id, [
        ["Agent", (row) => [row.agent, row.cause && h("p.problem", {}, row.cause)], "grow"],
        ["To", (row) => row.to],
        ["State", (row) => badge(row.state)],
        [
            "Sent",
            (row) => h("span.load", {}, meter([row.state === "DONE" ? 1 : row.bytes / row.total, "busy"])),
            "wide",
        ],
        ["Paused for", (row) => row.pause_ms && duration(row.pause_ms), "wide right"],
    ]);
}

function free(offer) {
    if (offer.paused) return h("span", { title: offer.paused }, badge("paused"));
    if (offer.failing && offer.failing === offer.total) return `${offer.failing} of ${offer.total} failing`;
    const assigned = offer.assigned ? `, ${offer.assigned} assigned to shared tasks or another borrower` : "";
    return `${offer.free} of ${offer.total}${offer.failing ? `, ${offer.failing} failing` : ""}${assigned}`;
}

function offers({ offers: rows, allowed_types: allowed }) {
    const policy = allowed ? ` The federation's policy lets you borrow ${allowed.join(", ") || "none"}.` : "";
    if (!rows.length) return empty(`No other swarm is offering you an agent.${policy}`);
    const key = (row) => `${row.type} ${row.swarm}`;
    return table(
        rows.toSorted((a, b) => key(a).localeCompare(key(b))),
        key,
        [
            ["Type", (row) => [h("strong", {}, row.type), about(row)], "grow"],
            ["Swarm", (row) => row.swarm],
            ["Tags", (row) => row.tags.join(", ") || null, "wide"],
            ["Free", free, "right"],
            ["Cost", (row) => row.cost, "wide right"],
        ],
    );
}
