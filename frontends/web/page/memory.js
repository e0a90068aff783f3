// The federation's memory: shared keys, each swarm's own keys, and the selected key's value.

import { call } from "./api.js";
import { h } from "./dom.js";
import { shorten } from "./format.js";
import { card, empty, heading, muted, tabs, withQuery } from "./widgets.js";

const PAGE = 100;
const MAX_VALUE = 100_000; // characters

export async function memory({ query }) {
    const { space = "", prefix = "" } = query;
    const family = space ? "memory" : "shared";
    const listing = await call(`${family}/list`, { prefix, limit: PAGE });
    // Shared keys are grouped by their kind, all others by their swarm.
    const entries = Object.entries(listing.keys)
        .flatMap(([group, keys]) => keys.map((key) => ({ key, group })))
        .sort((a, b) => a.key.localeCompare(b.key));
    const chosen = query.key ? { key: query.key, group: query.group } : entries[0]; // it may be beyond this page
    const isChosen = ({ key, group }) => key === chosen.key && group === chosen.group;
    const item = (entry) =>
        h(
            "a",
            { key: entry.key, href: withQuery(entry), "aria-current": isChosen(entry) && "true" },
            h("span.clip.mono", {}, entry.key),
            muted(entry.group),
        );
    const oninput = ({ target }) => location.replace(withQuery({ prefix: target.value }));
    const search = h("input", {
        type: "search",
        value: prefix,
        placeholder: "Starts with…",
        "aria-label": "Key prefix",
        oninput,
    });
    const nothing = prefix
        ? empty("No keys match this prefix.")
        : empty("Nothing is stored here yet.", `zenmesh memory put ${space ? "" : "--shared "}plan '{"step": 1}'`);
    const keys = [
        h("div.list", {}, entries.map(item)),
        listing.next && empty("There are more keys. Type a prefix to find them."),
    ];
    return [
        heading(
            "Memory",
            "Replicated to every member",
            tabs(
                "space",
                [
                    ["", "Shared"],
                    ["swarms", "By swarm"],
                ],
                space,
                { key: "", group: "" },
            ),
        ),
        h(
            "div",
            { class: chosen && "pair top-aligned" },
            card("Keys", search, entries.length ? keys : nothing),
            chosen && (await value(family, chosen)),
        ),
    ];
}

async function value(family, { key, group }) {
    const content = await call(`${family}/get`, family === "memory" ? { key, swarm: group } : { key }).then(
        (entry) => h("pre", { tabindex: 0 }, shorten(JSON.stringify(entry.value, null, 2), MAX_VALUE)),
        (error) => empty(error.message), // it does not exist
    );
    return card("Value", h("code", {}, key, family === "memory" && group && ` at ${group}`), content);
}
