// A task's tree of attempts, steps, questions and subtasks, with a bar for each on a common time axis.

import { h } from "./dom.js";
import { clock, cost, duration, number, percent, plain, sender, shortId, visible } from "./format.js";
import { card, muted, tone } from "./widgets.js";

const TONES = {
    ...Object.fromEntries(["waiting", "suspended", "lost", "unfinished", "unreceived"].map((one) => [one, "queued"])),
    received: "done",
    timed_out: "failed",
    invalid: "failed",
};
const OPEN = ["queued", "running", "waiting", "suspended", "unreceived"];
const LAST_OFFSET = 0.99; // so that a short bar at the end stays visible

export function treeCard(tree) {
    const [root] = tree.entries;
    const now = Date.now();
    const endOf = ({ started_ms, ended_ms, state }) => ended_ms ?? (OPEN.includes(state) ? now : started_ms);
    const span = Math.max(1, endOf(root) - root.started_ms);
    const errors = new Map(tree.entries.filter(({ kind }) => kind === "task").map((one) => [one.task, one.error]));

    const row = (entry) => {
        const { kind, state, started_ms, reused } = entry;
        const colour = reused ? "idle" : tone(TONES[state] ?? state);
        const length = started_ms === null ? null : Math.max(0, endOf(entry) - started_ms);
        const isInstant = entry.first_try !== undefined && entry.first_try === entry.last_try;
        const offset = Math.min((started_ms - root.started_ms) / span, LAST_OFFSET);
        const style = { left: percent(offset), width: percent(length / span) };
        const bar = h("i.bar", { class: `${colour} ${entry.ended_ms ? "" : "running"}`, style });
        const indent = { paddingLeft: `calc(${entry.depth} * var(--indent))` };
        // An error is shown once: the page shows the task's own, and a subtask's row shows that of its attempts.
        const isRepeated = kind === "attempt" ? errors.get(entry.task)?.startsWith(entry.error) : entry === root;
        const date = started_ms !== null && new Date(started_ms).toLocaleString();
        const tokens = entry.tokens > 0 && `${number(entry.tokens)} tokens`;
        const cells = [
            h("div.name.clip", { style: indent }, nameOf(entry, entry === root)),
            h("div", {}, h("span.badge", { class: colour }, reused ? "reused" : state.replace("_", " "))),
            h("div.track.wide", {}, length !== null && !reused && bar),
            h("small.wide.right.muted", { title: date }, date && clock(started_ms)),
            h("small.right", {}, length !== null && !isInstant && duration(length)),
            h("small.wide.right", { title: tokens }, cost(entry) ?? tokens),
        ];
        const note = (selector, text) => h("div.detail", { style: indent }, h(selector, {}, visible(text)));
        const key = `${entry.task} ${kind} ${entry.name} ${started_ms} ${entry.first_try}`;
        if (entry.result !== null && !["question", "message", "task"].includes(kind)) {
            const details = h("details", {}, h("summary.entry", {}, cells), note("code", entry.result));
            return h("li", { key, "data-kind": kind }, details);
        }
        return h(
            "li",
            { key, "data-kind": kind },
            h("div.entry", {}, cells),
            kind === "question" && entry.result !== null && note("small.muted", `Answer${origin(entry)}: ${entry.result}`),
            entry.for_caller && note("small.muted", "Sent to the caller"),
            kind === "message" && entry.result !== null && note("small.muted", entry.result),
            entry.error && !isRepeated && note("small.problem", tries(entry) + entry.error),
            entry.next_try_ms && note("small.muted", `Next try: ${new Date(entry.next_try_ms).toLocaleString()}`),
        );
    };
    const total = tree.tokens > 0 && [`${number(tree.tokens)} tokens`, cost(tree)].filter(Boolean).join(" · ");
    return card(
        "Execution",
        total && muted(`Total: ${total}`),
        h("ol.tree", {}, tree.entries.map(row)),
        tree.truncated && h("p.padded.muted", {}, "The tree is too large, so some steps or subtasks are omitted."),
    );
}

function tries({ first_try, last_try }) {
    if (first_try === undefined) return "";
    return first_try === last_try ? `Try ${last_try}: ` : `Tries ${first_try}–${last_try}: `;
}

function origin({ answered_by: by }) {
    if (!by) return "";
    return by.is_caller ? ` from the caller ${sender(by)}` : ` from ${by.user ? `${by.user} at ` : ""}${by.swarm}`;
}

function nameOf({ kind, task, name, swarm, agent, release, detached, session }, isRoot) {
    const shown = visible(name);
    if (kind === "task") {
        const label = [h("strong", {}, shown), " ", h("span.mono.muted", {}, shortId(task))];
        if (session) label.push(" ", muted(`in session ${visible(session)}`));
        return isRoot ? label : [detached && [muted("start"), " "], h("a", { href: `#/tasks/${task}` }, label)];
    }
    if (kind !== "attempt") return [muted(kind), " ", h("span", { title: shown }, shown)];
    const runner = agent ? `${agent} on ${swarm}` : `hosted by ${swarm}`;
    const place = visible([runner, release && `release ${release}`].filter(Boolean).join(", "));
    return [shown, " ", h("small.muted.place", { title: place }, place)];
}

/** Returns the traceback of the task or subtask in which a failure began. */
export function tracebackCard({ id, entries, failed_in, traceback }) {
    if (!traceback) return null;
    const origin = entries.find(({ task }) => task === failed_in);
    const link = h("a", { href: `#/tasks/${failed_in}` }, `${visible(origin.name)} ${shortId(failed_in)}`);
    const lines = visible(plain(traceback)).split(/(?<=\n)/);
    const styleOf = (line) => (/^ {2}\[\d+ frames? in /.test(line) ? "muted" : /^\S/.test(line) && "headline");
    return card(
        "Traceback",
        failed_in !== id && h("span", {}, muted("The failure began in the subtask "), link),
        h(
            "pre.traceback",
            { tabindex: 0 },
            lines.map((line) => h("span", { class: styleOf(line) }, line)),
        ),
    );
}
