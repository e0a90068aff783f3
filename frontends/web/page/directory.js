// Other swarms' pools: who has leased their agents and for how long, and what offline swarms last offered.

import { h } from "./dom.js";
import { duration, plural, visible } from "./format.js";
import { badge, muted, table } from "./widgets.js";

const MAX_LISTED = 8; // for each borrower
// Only a 0.11 node answers `unsupported`.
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
    const leased = [...Map.groupBy(held, (agent) => agent.for)].flatMap(leases);
    const lines = [...leased, ...member.bookings.filter((one) => one.type === pool.type).map(booked)];
    return lines.length ? lines.map((text) => h("p.wrapped", {}, visible(text))) : muted("nobody");
}

function leases([swarm, held]) {
    const line = (what, ends) => `${swarm} has ${what} for up to ${duration(ends - Date.now())}`;
    if (held.length <= MAX_LISTED) return held.map((agent) => line(agent.agent, agent.ends_ms));
    return [line(plural(held.length, "agent"), Math.max(...held.map((agent) => agent.ends_ms)))];
}

function booked({ for: swarm, count, starts_ms: starts, ends_ms: ends }) {
    const now = Date.now();
    const when = starts > now ? `in ${duration(starts - now)}, for` : "for another";
    return `${swarm} has booked ${plural(count, "agent")} ${when} ${duration(ends - Math.max(starts, now))}`;
}
