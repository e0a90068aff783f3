// The small parts that all views share.

import { h } from "./dom.js";
import { percent } from "./format.js";

const TONES = {
    good: ["done", "active", "approve", "approved", "free", "operational", "accepted", "passed"],
    busy: ["running", "busy", "leased", "booked", "open", "accepting", "working", "checking"],
    warn: ["queued", "moving", "draining", "starting", "uncertain", "taking over", "unreachable"],
    attention: ["in review", "passed only with its own tests"],
    bad: ["failed", "reject", "rejected", "expired", "aborted", "suspended", "quarantined", "offline"],
};
const SERIES = 6; // colours in style.css

/** The CSS class that colours a state. */
export const tone = (state) => Object.keys(TONES).find((name) => TONES[name].includes(state.toLowerCase())) ?? "idle";

/** The CSS class that colours one of several names. */
export const series = (names, name) => `series-${names.indexOf(name) % SERIES}`;

export const badge = (state, text = state.toLowerCase()) => h("span.badge", { class: tone(state) }, text);
export const muted = (...text) => h("span.muted", {}, text);
export const button = (text, onclick, style) =>
    h("button", { type: "button", key: text, class: style, onclick }, text);
export const notice = (style, heading, text) => h("p.notice", { class: style }, h("strong", {}, heading), " ", text);
export const legend = (items) =>
    h(
        "ul.legend",
        {},
        items.map(([style, text]) => h("li", { class: style }, text)),
    );

/** A bar of parts, each `[share, CSS class]`. */
export function meter(...parts) {
    return h(
        "span.meter",
        {},
        parts.map(([share, style]) => h("i", { class: style, style: { width: percent(share) } })),
    );
}

export function heading(title, subtitle, ...tools) {
    const words = h("div", {}, h("h1", {}, title), h("p.muted", {}, subtitle));
    return h("header.heading", {}, words, h("div.row", {}, tools));
}

export function card(title, aside, ...content) {
    const head = h("header", {}, h("h2", {}, title), aside);
    return h("section.card", { key: title, "aria-label": title }, head, content);
}

/** Returns the placeholder for an empty list: a hint, and optionally a command to run. */
export function empty(text, command) {
    return h("div.empty", {}, h("p", {}, text), command && h("code", {}, command));
}

/** A table. Each column is `[title, cell of a row, CSS classes]`; the class `wide` hides it on a phone. */
export function table(rows, key, columns) {
    const head = columns.map(([title, , style]) => h("th", { scope: "col", class: style }, title));
    const cells = (row) => columns.map(([, cell, style]) => h("td", { class: style }, cell(row) ?? muted("–")));
    const body = rows.map((row) => h("tr", { key: key(row) }, cells(row)));
    return h("div.scroll", {}, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)));
}

/** Returns a list of names and values. Names without a value are left out. */
export function facts(pairs) {
    const known = Object.entries(pairs).filter(([, value]) => value || value === 0);
    return h(
        "dl",
        {},
        known.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
    );
}

/** Returns a drop-down list. Each option is a text or `[value, text]`. */
export function select(attributes, options, chosen) {
    const pairs = options.map((option) => (Array.isArray(option) ? option : [option, option]));
    const option = ([value, text]) => h("option", { key: value, value, selected: value === chosen }, text);
    return h("select", attributes, pairs.map(option));
}

/** Handles a key in a textarea. Enter submits its form, but starts a new line with Shift or on a touchscreen. */
export function submitOnEnter(event) {
    const sends = event.ctrlKey || event.metaKey || !(event.shiftKey || matchMedia("(pointer: coarse)").matches);
    if (event.key !== "Enter" || event.isComposing || !sends) return;
    event.preventDefault();
    event.target.form.requestSubmit();
}

/** Returns this view's URL with some parameters changed. Filters are in the URL, so links and reloads keep them. */
export function withQuery(changes) {
    const [path, query] = (location.hash || "#/").split("?");
    const merged = Object.entries({ ...Object.fromEntries(new URLSearchParams(query)), ...changes });
    return `${path}?${new URLSearchParams(merged.filter(([, value]) => value))}`;
}

/** Links that choose one value of a parameter, and make the `changes` to others. Each option is `[value, text]`. */
export function tabs(parameter, options, chosen, changes) {
    const tab = ([value, text]) =>
        h("a", { href: withQuery({ [parameter]: value, ...changes }), "aria-current": value === chosen && "true" }, text);
    return h("div.tabs", {}, options.map(tab));
}
