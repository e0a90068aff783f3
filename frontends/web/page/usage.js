// Tokens and their cost, on this swarm's agents and on those of others: a month's totals, and the last days.

import { call } from "./api.js";
import { h } from "./dom.js";
import { cost, distinct, number, percent, plural, sum, tokens, visible } from "./format.js";
import { card, empty, heading, legend, muted, notice, select, series, table, withQuery } from "./widgets.js";

const DAYS = 14;
const DAY_MS = 86_400_000;
const DATE = new Intl.DateTimeFormat("en", { month: "short", day: "numeric", timeZone: "UTC" });

export async function usage({ query }) {
    const [month, daily] = await Promise.all([
        call("usage/month", { month: query.month }).catch((error) => ({ problem: error.message })), // an invalid month
        call("usage", { days: DAYS }),
    ]);
    const [lent, borrowed] = [daily.lent, daily.borrowed.filter((row) => !row.own)];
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
        heading(
            "Usage",
            "Estimates at list prices, as each lender counted them, in UTC",
            month.month && monthChoice(month),
        ),
        month.problem ? notice("warn", "The month cannot be shown.", month.problem) : monthTotals(month),
        h(
            "div.pair.top-aligned",
            {},
            side(`On your agents, last ${DAYS} days`, lent, "None of your agents has used a model."),
            side(`Borrowed, last ${DAYS} days`, borrowed, "None of your tasks has used another swarm's model."),
        ),
    ];
}

const monthTotals = ({ month, lent, borrowed }) => [
    h(
        "div.pair.top-aligned",
        {},
        monthCard("On your agents", lent, { swarm: "Swarm", type: "Agent", model: "Model" }),
        monthCard("Borrowed from others", borrowed, { swarm: "Lender", type: "Agent" }),
    ),
    h("p.muted", {}, "For a spreadsheet: ", h("code", {}, `zenmesh usage --month ${month} --csv`)),
];

function monthChoice({ month, months }) {
    const onchange = ({ target }) => location.replace(withQuery({ month: target.value }));
    const known = distinct([...months, month, new Date().toISOString().slice(0, 7)]).reverse();
    return select({ "aria-label": "Month", onchange }, known, month);
}

/** Returns a card with one table for each field in `groups`. Each table adds up to the total. */
function monthCard(title, side, groups) {
    const group = ([field, label]) =>
        table(side[`by_${field}`], (row) => row[field], [
            [label, (row) => (row[field] ? visible(row[field]) : muted("unknown")), "wrapped"],
            ["Input", (row) => number(row.input_tokens), "right amount"],
            ["Cached", (row) => number(row.cost.cache_read_tokens), "wide right amount"],
            ["Output", (row) => number(row.output_tokens), "right amount"],
            ["Est. cost", cost, "right amount"],
        ]);
    const total = h("span", {}, muted(plural(tokens(side.total), "token")), " ", h("strong", {}, cost(side.total)));
    return card(title, total, side.rows.length ? Object.entries(groups).map(group) : empty("Nothing in this month."));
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
