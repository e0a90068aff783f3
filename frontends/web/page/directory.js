// Other swarms' pools: who has leased their agents and for how long, and what offline swarms last offered.

import { h } from "./dom.js";
import { duration, plural, visible } from "./format.js";
import { badge, muted, table } from "./widgets.js";

const UNKNOWN = { asking: "no response yet", refused: "hidden by policy", unsupported: "old version" };

export function directory(members) {
    const rows = members.flatMap((member) => member.pools.map((pool) => ({ member, pool })));
    return table(rows, ({ member, pool }) => `${member.swarm_id} ${pool.type}`, [
        ["Pool", ({ member, pool }) => h("strong", {}, `${visible(pool.type)} from ${member.swarm}`)],
        ["Leased by", holders, "grow"],
        ["Load", ({ member }) => (member.load === null ? null : `${Math.round(100 * member.load)}%`), "wide right"],
        ["Free memory", ({ member }) => gibibytes(member.memory_available), "wide right"],
        ["Agents", count, "right"],
    ]);
}

const gibibytes = (bytes) => bytes && `${(bytes / 2 ** 30).toFixed(1)} GiB`;

function count({ member, pool }) {
    if (!member.connected) return [badge("offline"), ` ${pool.total} last offered`];
    return pool.allowed ? `${pool.total}` : muted(`${pool.total}, forbidden by policy`);
}

function holders({ member, pool }) {
    if (!member.agents) return member.answer in UNKNOWN ? muted(UNKNOWN[member.answer]) : null;
    const held = member.agents.filter((agent) => agent.type === pool.type && agent.for);
    const line = (agent) => `${agent.for} has ${agent.agent} for up to ${duration(agent.ends_ms - Date.now())}`;
    const lines = [...held.map(line), ...member.bookings.filter((one) => one.type === pool.type).map(booked)];
    return lines.length ? lines.map((text) => h("p.wrapped", {}, visible(text))) : muted("nobody");
}

function booked({ for: swarm, count, starts_ms: starts, ends_ms: ends }) {
    const now = Date.now();
    const when = starts > now ? `in ${duration(starts - now)}, for` : "for another";
    return `${swarm} has booked ${plural(count, "agent")} ${when} ${duration(ends - Math.max(starts, now))}`;
}
