// The filters of the task list. They are parameters of the URL, and the node applies them.

import { h } from "./dom.js";
import { distinct } from "./format.js";
import { FIRST_PAGE } from "./listing.js";
import { select, withQuery } from "./widgets.js";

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
const MAX_KEY = 128; // characters

/** Returns the fields of `task/list` for the URL's parameters. Unused filters are undefined. */
export function fieldsOf({ state, type, swarm, caller, key, match, period, since, until, subtasks }) {
    const at = (text) => (period === "range" && Date.parse(text) >= 0 ? Date.parse(text) : undefined);
    return {
        ...(state === "unresolved" ? { unresolved: true } : { state }),
        type,
        swarm,
        caller,
        top_level: subtasks === "hide" || undefined,
        [match === "exact" ? "key" : "key_prefix"]: key,
        since_ms: Number(period) > 0 ? Math.max(0, Math.round(Date.now() - 1000 * period)) : at(since),
        until_ms: at(until),
    };
}

export function filterBar(query, types, swarms, hasCallers) {
    const onchange = ({ target }) => location.replace(withQuery({ [target.name]: target.value, ...FIRST_PAGE }));
    const choice = (name, label, options) => select({ name, "aria-label": label, onchange }, options, query[name] ?? "");
    const oneOf = (name, known) =>
        choice(name, `Filter by ${name}`, [["", `Any ${name}`], ...distinct([...known, query[name]].filter(Boolean))]);
    const input = (name, label, attributes) =>
        h("input", { key: name, name, "aria-label": label, value: query[name], oninput: onchange, ...attributes });
    const key = { type: "search", placeholder: "Search by key", maxlength: MAX_KEY, autocomplete: "off" };
    const time = { type: "datetime-local" };
    const range = ["Ended between", input("since", "Ended after", time), "and", input("until", "Ended before", time)];
    // A redraw keeps what the user has entered, but a link may have changed the URL since.
    for (const control of document.querySelectorAll(".filters [name]:not(:focus)")) {
        control.value = query[control.name] ?? "";
    }
    return h(
        "div.row.filters",
        { role: "search" },
        h("div.joined", {}, choice("match", "How to match the key", MATCHES), input("key", "Key", key)),
        oneOf("type", types),
        oneOf("swarm", swarms),
        (hasCallers || Boolean(query.caller)) && oneOf("caller", swarms),
        choice("period", "Filter by end time", PERIODS),
        choice("subtasks", "Subtasks", SUBTASKS),
        query.period === "range" && h("div.row", {}, range),
    );
}
