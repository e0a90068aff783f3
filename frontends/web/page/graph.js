// Draws the steps of a plan: a few as cards with a line for each dependency, and many as one square each.

import { h, svg } from "./dom.js";
import { dollars, visible } from "./format.js";
import { arrange, layersOf } from "./layers.js";
import { badge, tone, withQuery } from "./widgets.js";

// In pixels. `along` is the direction of the lines: to the right, and on a phone downwards.
const WIDE = { along: 264, across: 106, between: 56, gap: 16, down: false };
const NARROW = { along: 140, across: 148, between: 36, gap: 10, down: true };
const REVIEWED = { waiting: "in review", accepted: "accepted", rejected: "rejected", expired: "expired" };

export const stateOf = ({ state, review }) => REVIEWED[review] ?? state.toLowerCase();
export const reasonOf = ({ reason }) => reason && visible(reason);
export const costOf = ({ usd }) => (usd > 0 ? dollars(usd) : null);

export function graph(steps, chosen) {
    const { along, across, between, gap, down } = matchMedia("(max-width: 640px)").matches ? NARROW : WIDE;
    const { places, edges, breadth, depth } = arrange(steps, across, gap);
    const xy = (a, b) => (down ? [b, a] : [a, b]);
    const start = ({ rank }) => rank * (along + between);
    const middle = ({ at, size }) => at + size / 2;
    const line = ([from, to]) => {
        const [begin, end, source] = [start(from) + along, start(to) - (to.step ? 6 : 0), from.step ?? from.source];
        const [a, b, bend] = [middle(from), middle(to), begin + between / 2];
        const curve = `M${xy(begin, a)}C${xy(bend, a)} ${xy(bend, b)} ${xy(end, b)}`;
        const tip = `M${xy(end, b - 4)}L${xy(end + 6, b)} ${xy(end, b + 4)}Z`;
        return svg(
            "g",
            { class: to.step && stateOf(to.step) === "running" ? "busy" : tone(stateOf(source)) === "good" ? "good" : "idle" },
            svg("path.need", { d: to.step ? curve : `${curve}L${xy(end + along, b)}` }),
            to.step && svg("path.arrow", { d: tip }),
        );
    };
    const box = (place) => {
        const [[left, top], [width, height]] = [xy(start(place), place.at), xy(along, across)];
        return stepCard(place.step, pixels({ left, top, width, height }), place.step.name === chosen);
    };
    const [width, height] = xy(depth * (along + between) - between, breadth);
    return h(
        "div.graph",
        { class: down && "down", tabindex: 0, role: "group", "aria-label": "Steps and their dependencies" },
        h(
            "div",
            { style: pixels({ width, height }) },
            svg("svg", { width, height, "aria-hidden": "true" }, edges.map(line)),
            places.filter(({ step }) => step).map(box),
        ),
    );
}

const pixels = (lengths) => Object.fromEntries(Object.entries(lengths).map(([name, value]) => [name, `${value}px`]));

function stepCard(step, style, chosen) {
    const [state, reason] = [stateOf(step), reasonOf(step)];
    const agent = step.merge && !step.swarm ? "merge" : step.type;
    return h(
        "a.step",
        { key: step.name, class: tone(state), style, href: `#/tasks/${step.task}`, "aria-current": chosen && "step" },
        h("strong.clip", { title: step.name }, step.name),
        badge(state),
        h("small.muted.clip", {}, [step.swarm, costOf(step), agent].filter(Boolean).join(" · ")),
        reason && h("small.why", { title: reason }, reason),
    );
}

/** Draws a square for each step and a frame for each layer. Keyboard users use the table of steps instead. */
export function squares(steps, chosen, neighbours) {
    const square = (step) =>
        h("a", {
            class: `${tone(stateOf(step))} ${step === chosen ? "chosen" : neighbours.has(step) ? "near" : ""}`,
            href: withQuery({ step: step.name }),
            title: `${step.name}: ${stateOf(step)}`,
            tabindex: -1,
        });
    return h(
        "div.squares",
        { "aria-hidden": "true" },
        layersOf(steps).map((layer) => h("div", {}, layer.map(square))),
    );
}
