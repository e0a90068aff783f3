// The list of plans, and one plan as a graph and a table of its steps.

import { cancelPlanButton } from "./actions.js";
import { call } from "./api.js";
import { h } from "./dom.js";
import { ago, distinct, dollars, number, plural, sum } from "./format.js";
import { costOf, graph, reasonOf, squares, stateOf } from "./graph.js";
import { badge, card, empty, heading, meter, muted, table, tabs, tone, withQuery } from "./widgets.js";

const MAX_CARDS = 30; // steps of a plan that is drawn as a whole
const MAX_NEAR = 4; // cards on each side of the chosen step of a larger plan
const PAGE = 50;
const STATES = ["DONE", "RUNNING", "FAILED", "CANCELLED"]; // in a bar. The queued steps are its empty part.

export async function plans({ status }) {
    const { plans } = await call("plan/list");
    const nothing = empty("No plans yet. A plan is a file of interdependent steps.", "zenmesh plan run FILE");
    const rows = table(plans, (plan) => plan.name, [
        ["Plan", (plan) => h("a", { href: `#/plans/${plan.name}` }, plan.name), "grow"],
        ["State", (plan) => badge(plan.state)],
        ["Steps done", (plan) => h("span.load", {}, bar(plan), progress(plan))],
        ["Est. cost", spent, "wide right"],
        ["Started", (plan) => ago(plan.started_ms), "wide right muted"],
    ]);
    return [
        heading("Plans", `Plans that ${status.swarm} has run, newest first`),
        h("section.card", {}, plans.length ? rows : nothing),
    ];
}

export async function plan({ id, query, memo }) {
    const plan = await call("plan/show", { name: decodeURIComponent(id) });
    const small = plan.steps.length <= MAX_CARDS;
    const about = [`${progress(plan)} steps done`, spent(plan), `started ${ago(plan.started_ms)}`];
    memo.live = small && plan.state === "RUNNING";
    return [
        heading(
            plan.name,
            [badge(plan.state), " ", about.filter(Boolean).join(" · ")],
            plan.state === "RUNNING" && cancelPlanButton(plan),
        ),
        bar(plan),
        plan.state === "DONE" &&
            plan.steps.some((step) => step.origin) &&
            h("p.muted", {}, "To get the branches, run ", h("code", {}, "zenmesh plan run FILE --wait --keep-base"), "."),
        small ? h("section.card", {}, graph(plan.steps)) : large(plan.steps, query.step),
        stepTable(plan.steps, query, small),
    ];
}

const total = ({ counts }) => sum(Object.values(counts), (count) => count);
const progress = (plan) => `${number(plan.counts.DONE ?? 0)} of ${number(total(plan))}`;
const bar = (plan) => meter(...STATES.map((state) => [(plan.counts[state] ?? 0) / total(plan), tone(state)]));
const spent = (plan) => (plan.max_usd ? `${dollars(plan.usd)} of ${dollars(plan.max_usd)}` : costOf(plan));

/** Draws a large plan: all steps as squares, and the chosen step with its neighbours as a graph. */
function large(steps, name) {
    const chosen =
        steps.find((step) => step.name === name) ??
        ["failed", "in review", "running", "queued"]
            .map((state) => steps.find((step) => stateOf(step) === state))
            .find(Boolean) ??
        steps.at(-1);
    const needs = new Set(chosen.needs);
    const before = steps.filter((step) => needs.has(step.name));
    const after = steps.filter((step) => step.needs.includes(chosen.name));
    const undoneFirst = (a, b) => (a.state === "DONE") - (b.state === "DONE");
    const some = (all) => all.toSorted(undoneFirst).slice(0, MAX_NEAR);
    const near = [
        ...some(before).map((step) => ({ ...step, needs: [] })),
        chosen,
        ...some(after).map((step) => ({ ...step, needs: [chosen.name] })),
    ];
    const counted = (all) => plural(all.length, "step") + (all.length > MAX_NEAR ? ` (${MAX_NEAR} shown)` : "");
    return [
        card(
            "All steps",
            muted("Steps in the same box can run concurrently. Select one for details."),
            squares(steps, chosen, new Set([...before, ...after])),
        ),
        card(
            `Step ${chosen.name}`,
            muted(`needs ${counted(before)} · needed by ${counted(after)}`),
            graph(near, chosen.name),
        ),
    ];
}

function stepTable(steps, { state = "", before }, small) {
    const inState = (wanted) => steps.filter((step) => !wanted || stateOf(step) === wanted);
    const tab = (name) => [name, [name || "all", " ", muted(number(inState(name).length))]];
    const matching = inState(state);
    const from = Math.max(0, Math.min(Number(before) || 0, matching.length - 1));
    const name = (step) => [
        h("a", { href: `#/tasks/${step.task}` }, h("strong", {}, step.name)),
        reasonOf(step) && h("p", { class: step.state === "FAILED" ? "problem" : "muted wrapped" }, reasonOf(step)),
    ];
    const needs = ({ needs }) => (needs.length > 3 ? plural(needs.length, "step") : needs.join(", ") || null);
    const show = (step) => h("a", { href: withQuery({ step: step.name }), onclick: () => scrollTo(0, 0) }, "Show");
    const rows = table(matching.slice(from, from + PAGE), (step) => step.name, [
        ["Step", name, "grow"],
        ["State", (step) => badge(stateOf(step))],
        ["Needs", needs, "wide"],
        ["Type", (step) => step.type, "wide"],
        ["Swarm", (step) => step.swarm, "wide"],
        ["Est. cost", costOf, "wide right"],
        ...(small ? [] : [["", show, "right"]]),
    ]);
    const filter = tabs("state", distinct(["", state, ...steps.map(stateOf)]).map(tab), state);
    const turn = (text, to) => h("a.button", { key: text, href: withQuery({ before: to }) }, text);
    return [
        card("Steps", filter, matching.length ? rows : empty("No steps are in this state.")),
        h(
            "footer.row",
            {},
            from > 0 && turn("Previous", Math.max(0, from - PAGE)),
            from + PAGE < matching.length && turn("Next", from + PAGE),
        ),
    ];
}
