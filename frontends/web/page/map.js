// The map: swarms with their health and load, the links between them, and arrows for leases and moves.

import { svg } from "./dom.js";
import { plural, shorten, sum } from "./format.js";
import { card, legend, tone } from "./widgets.js";

const HEIGHT = 420;
const MAX_IN_RING = 12; // more swarms fill a disc around this one, without names and without the links of others
const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5));

/** Draws the map. The first of `swarms` is this node's. Leases and moves name their swarms in `from` and `to`. */
export function map(swarms, leases, moves) {
    const width = innerWidth < 600 ? 400 : 760;
    const dense = swarms.length > MAX_IN_RING;
    const places = swarms.map((swarm, index) => ({
        ...swarm,
        ...(dense ? inDisc : inRing)(index, swarms.length, width),
    }));
    const drawing = svg(
        "svg.map",
        {
            viewBox: `${-width / 2} ${-HEIGHT / 2} ${width} ${HEIGHT}`,
            class: dense && "dense",
            role: "img",
            "aria-label": "Map of the swarms",
        },
        svg(
            "g",
            {},
            (dense ? places.slice(0, 1) : places).map((a, index) => places.slice(index + 1).map((b) => link(a, b))),
        ),
        svg("g", {}, arrows("lease", leases, places), arrows("move", moves, places)),
        svg(
            "g",
            {},
            places.map((place) => node(place, dense)),
        ),
    );
    const kinds = [
        ["line idle", "direct"],
        ["line dotted idle", "relayed"],
        ["line busy", "lends to"],
        ["line warn", "agent moves"],
    ];
    return card("Map", legend(kinds), drawing);
}

function inRing(index, count, width) {
    const radius = Math.min(30, width / count / 2);
    if (count === 1) return { x: 0, y: 0, radius };
    const angle = Math.PI + (2 * Math.PI * index) / count;
    const shift = count % 2 ? (1 - Math.cos(Math.PI / count)) / 2 : 0; // centres a ring with an odd count
    return { x: (Math.cos(angle) + shift) * width * 0.35, y: Math.sin(angle) * HEIGHT * 0.32, radius };
}

function inDisc(index, count, width) {
    if (index === 0) return { x: 0, y: 0, radius: 16 };
    const distance = 0.45 * Math.sqrt((index + 4) / (count + 4));
    const angle = index * GOLDEN_ANGLE;
    const radius = Math.min(16, 90 / Math.sqrt(count));
    return { x: Math.cos(angle) * distance * width, y: Math.sin(angle) * distance * HEIGHT, radius };
}

function link(a, b) {
    const [teller, other] = a.report ? [a, b] : [b, a];
    const linked = a.own
        ? b.link
        : a.connected && b.connected && teller.report?.unlinked.includes(other.name) === false;
    if (!linked) return null;
    const carrier = a.own ? b.link.carried_by : new Map(Object.entries(teller.report.carried)).get(other.name);
    const text = `${a.name} and ${b.name}: ${carrier ? `relayed by ${carrier}` : "direct"}`;
    return svg(
        "path.link",
        { class: carrier && "carried", d: `M${a.x} ${a.y}L${b.x} ${b.y}` },
        svg("title", {}, text),
    );
}

function arrows(kind, flows, places) {
    const find = (name) => places.find((place) => place.name === name);
    return [...Map.groupBy(flows, ({ from, to }) => `${from} ${to}`).values()].map((same) => {
        const [a, b] = [find(same[0].from), find(same[0].to)];
        if (!a || !b || a === b) return null;
        if (kind === "move") return arrow("move warn", a, b, 0.26, `An agent is moving from ${a.name} to ${b.name}`);
        return arrow(
            "lease busy",
            a,
            b,
            0.13,
            `${a.name} lends ${plural(
                sum(same, (lease) => lease.count),
                "agent",
            )} to ${b.name}`,
        );
    });
}

/** Draws an arrow from `a` to `b`. It bends to one side, so that the opposite arrow does not overlap it. */
function arrow(style, a, b, bend, text) {
    const via = { x: (a.x + b.x) / 2 - (b.y - a.y) * bend, y: (a.y + b.y) / 2 + (b.x - a.x) * bend };
    const [start, end] = [a, b].map(({ x, y, radius }) => {
        const angle = Math.atan2(via.y - y, via.x - x);
        const point = `${x + Math.cos(angle) * (radius + 12)} ${y + Math.sin(angle) * (radius + 12)}`;
        return { point, degrees: (angle * 180) / Math.PI };
    });
    return svg(
        "g.arrow",
        { key: `${style} ${a.name} ${b.name}`, class: style },
        svg("title", {}, text),
        svg("path.flow", { d: `M${start.point}Q${via.x} ${via.y} ${end.point}` }),
        svg("path", { d: "M-6 0L5 -5V5Z", transform: `translate(${end.point}) rotate(${end.degrees})` }),
    );
}

function node({ name, own, state, types, agents, busy, x, y, radius }, dense) {
    const top = y < -1 ? -radius - 26 : radius + 21;
    const note = state === "active" ? [own && "you", ...types].filter(Boolean).join(" · ") : state;
    return svg(
        "g.swarm",
        { key: name, class: tone(state), transform: `translate(${x} ${y})` },
        svg("title", {}, `${name}: ${state}, ${busy} of ${plural(agents, "agent")} busy`),
        svg("circle.disc", { r: radius, class: own && "own" }),
        busy > 0 &&
            svg("circle.ring", {
                r: radius,
                pathLength: 1,
                "stroke-dasharray": `${busy / agents} 1`,
                transform: "rotate(-90)",
            }),
        svg("circle.health", dense ? { r: radius / 2 } : { r: 6.5, cx: radius * 0.72, cy: radius * 0.72 }),
        (own || !dense) && svg("text.name", { y: top }, shorten(name, 16)),
        !dense && [
            svg("text", { y: 5 }, agents ? `${busy}/${agents}` : "–"),
            svg("text.note", { y: top + 15 }, shorten(note, 20)),
        ],
    );
}
