// Tokens by swarm and day: those that this swarm spent elsewhere, and those that others spent here.

import { call } from "./api.js";
import { h } from "./dom.js";
import { cost, distinct, number, percent, plural, sum, tokens } from "./format.js";
import { card, empty, heading, legend, muted, series, table } from "./widgets.js";

const DAYS = 14;
const DAY_MS = 86_400_000;
const DATE = new Intl.DateTimeFormat("en", { month: "short", day: "numeric", timeZone: "UTC" });

export async function usage() {
    const { borrowed, lent } = await call("usage", { days: DAYS });
    const swarms = distinct([...borrowed, ...lent].map((row) => row.swarm));
    const today = Math.floor(Date.now() / DAY_MS) * DAY_MS;
    const days = Array.from({ length: DAYS }, (_, index) => today - (DAYS - 1 - index) * DAY_MS);
    const side = (title, rows, nothing) =>
        card(
            title,
            muted(plural(sum(rows, tokens), "token")),
            rows.length ? [chart(rows, days, swarms), totals(rows, today, swarms)] : empty(nothing),
        );
    return [
        heading("Tokens", `The last ${DAYS} days (UTC), as the lender's model gateway counted them`),
        h(
            "div.pair.top-aligned",
            {},
            side("Spent by you", borrowed, "None of your tasks has used a model."),
            side("Spent on your agents", lent, "None of your agents has used a model."),
        ),
    ];
}

const bySwarm = (rows) => [...Map.groupBy(rows, (row) => row.swarm)];

function chart(rows, days, swarms) {
    const byDay = Map.groupBy(rows, (row) => row.day_ms);
    const highest = Math.max(...[...byDay.values()].map((spent) => sum(spent, tokens)));
    const part = ([swarm, spent]) =>
        h("i", {
            class: series(swarms, swarm),
            style: { height: percent(sum(spent, tokens) / highest) },
            title: `${swarm}, ${DATE.format(spent[0].day_ms)}: ${plural(sum(spent, tokens), "token")}`,
        });
    const column = (spent) =>
        h(
            "div.day",
            {},
            spent && [
                bySwarm(spent).map(part),
                h("small", { class: sum(spent, tokens) < highest && "wide" }, number(sum(spent, tokens))),
            ],
        );
    return h(
        "div.padded",
        {},
        h(
            "div.days",
            {},
            days.map((day) => column(byDay.get(day))),
        ),
        h("div.axis", {}, muted(DATE.format(days[0])), muted("Today")),
    );
}

function costOf(rows) {
    const priced = rows.filter((row) => row.cost?.usd != null);
    return {
        usd: priced.length ? sum(priced, (row) => row.cost.usd) : null,
        unpriced_tokens: sum(rows, (row) => row.cost?.unpriced_tokens ?? 0),
    };
}

function totals(rows, today, swarms) {
    const total =
        (value) =>
        ([, spent]) =>
            number(sum(spent, value));
    return table(bySwarm(rows), ([swarm]) => swarm, [
        ["Swarm", ([swarm]) => legend([[series(swarms, swarm), swarm]]), "grow"],
        ["Today", total((row) => (row.day_ms === today ? tokens(row) : 0)), "right"],
        ["Input", total((row) => row.input_tokens), "right"],
        ["Output", total((row) => row.output_tokens), "right"],
        ["Est. cost", ([, spent]) => cost({ cost: costOf(spent) }), "right"],
    ]);
}
