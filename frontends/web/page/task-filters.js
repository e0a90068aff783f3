// The filters of the task list. They are parameters of the URL, and the node applies them.

import { h } from "./dom.js";
import { distinct } from "./format.js";
import { FIRST_PAGE } from "./listing.js";
import { facts, select, withQuery } from "./widgets.js";

const PERIODS = [
    ["", "Any time"],
    ["900", "Last 15 minutes"],
    ["3600", "Last hour"],
    ["86400", "Last 24 hours"],
    ["604800", "Last 7 days"],
    ["range", "Between…"],
];
const MATCHES = [
    ["", "Key starts with"],
    ["exact", "Key is"],
];
const SUBTASKS = [
    ["", "With subtasks"],
    ["hide", "Without subtasks"],
];
const WAITS = [
    ["", "Any wait"],
    ["answer", "Has a question"],
    ["retry", "Keeps failing"],
    ["agent", "Waits for an agent"],
    ["owner", "Waits for its host"],
    ["caller", "Waits for its caller"],
];
const MAX_KEY = 128; // characters

/** Returns the fields of `task/list` for the URL's parameters. Unused filters are undefined, and invalid times NaN. */
export function fieldsOf(query) {
    const { state, type, swarm, caller, key, match, period, subtasks, waiting } = query;
    // A date without a time includes that whole day.
    const at = (name, days) => {
        const [date, time] = [query[name], query[`${name}_time`]];
        if (period !== "range" || !(date || time)) return undefined;
        const moment = new Date(`${date}T${time ?? "00:00"}`);
        return Math.max(0, time ? moment.getTime() : moment.setDate(moment.getDate() + days));
    };
    return {
        ...(state === "unresolved" ? { unresolved: true } : { state }),
        type,
        swarm,
        caller,
        waiting_for: waiting,
        top_level: subtasks === "hide" || undefined,
        [match === "exact" ? "key" : "key_prefix"]: key,
        since_ms: period && period !== "range" ? Math.max(0, Math.round(Date.now() - 1000 * period)) : at("since", 0),
        until_ms: at("until", 1),
    };
}

/** Describes the tasks that `fields` select among those that need attention. */
export function describeFilters({ state, type, swarm, caller, key, key_prefix, since_ms, until_ms }) {
    const time = (ms) => ms !== undefined && new Date(ms).toLocaleString();
    const isNarrowed = type || swarm || caller || key || key_prefix || time(since_ms) || time(until_ms);
    return facts({
        State: state === "CANCELLED" ? "cancelled, and not rerun" : "failed, and not rerun or dismissed",
        "Other filters": !isNarrowed && "none",
        Type: type,
        Swarm: swarm,
        Caller: caller,
        "Key is": key,
        "Key starts with": key_prefix,
        "Ended since": time(since_ms),
        "Ended before": time(until_ms),
    });
}

export function filterBar(query, types, swarms, hasCallers) {
    const onchange = ({ target }) => location.replace(withQuery({ [target.name]: target.value, ...FIRST_PAGE }));
    const choice = (name, label, options) => select({ name, "aria-label": label, onchange }, options, query[name] ?? "");
    const oneOf = (name, known) =>
        choice(name, `Filter by ${name}`, [["", `Any ${name}`], ...distinct([...known, query[name]].filter(Boolean))]);
    const input = (name, label, attributes) =>
        h("input", { key: name, name, "aria-label": label, value: query[name], oninput: onchange, ...attributes });
    const key = { type: "search", placeholder: "Key or ID", maxlength: MAX_KEY, autocomplete: "off" };
    const moment = (name, label) =>
        h(
            "div.row",
            {},
            h("span", {}, label),
            input(name, `${label}: date`, { type: "date" }),
            input(`${name}_time`, `${label}: time (optional)`, { type: "time" }),
        );
    // A redraw keeps what the user has entered, but a link may have changed the URL since.
    for (const control of document.querySelectorAll(".filters [name]:not(:focus)")) {
        if (!control.validity.badInput) control.value = query[control.name] ?? "";
    }
    return h(
        "div.row.filters",
        { role: "search" },
        h("div.joined", {}, choice("match", "How to match the key", MATCHES), input("key", "Key", key)),
        oneOf("type", types),
        oneOf("swarm", swarms),
        (hasCallers || Boolean(query.caller)) && oneOf("caller", swarms),
        choice("waiting", "Filter by what it waits for", WAITS),
        choice("period", "Filter by end time", PERIODS),
        choice("subtasks", "Subtasks", SUBTASKS),
        query.period === "range" && h("div.row.range", {}, moment("since", "Ended from"), moment("until", "Ended until")),
    );
}
