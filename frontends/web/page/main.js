// The web UI's shell: it selects the view for the URL, and redraws it every few seconds while the tab is visible.
//
// A view is an async function. It receives the node's status, the parts of the URL, and a `memo` object that lasts
// until the user leaves the view. It returns elements. A view that waits for updates calls `redraw`, and stops when
// `signal` aborts: the user has left, or the tab is hidden.

import { submitButton } from "./actions.js";
import { agents } from "./agents.js";
import { ApiError, call, finishLogin, may } from "./api.js";
import { conversation, conversations } from "./conversations.js";
import { h, render } from "./dom.js";
import { sum } from "./format.js";
import { home, joinRequest } from "./home.js";
import { lent, lentTask } from "./lent.js";
import { memory } from "./memory.js";
import { overview } from "./overview.js";
import { plan, plans } from "./plans.js";
import { proposals } from "./proposals.js";
import { review, reviews } from "./reviews.js";
import { task } from "./task.js";
import { tasks } from "./tasks.js";
import { usage } from "./usage.js";
import { badge, card, empty, notice } from "./widgets.js";

const SECTIONS = [
    { path: "", title: "Home", view: home },
    { path: "conversations", title: "Conversations", view: conversations, detail: conversation },
    { path: "tasks", title: "Tasks", tab: "Work", view: tasks, detail: task },
    { path: "plans", title: "Plans", tab: "Work", view: plans, detail: plan },
    { path: "reviews", title: "Reviews", view: reviews, detail: review, count: (status) => status.reviews },
    { path: "agents", title: "Pools", tab: "Agents", view: agents },
    { path: "lent", title: "Lent", tab: "Agents", view: lent, detail: lentTask },
    { path: "tokens", title: "Usage", tab: "Agents", view: usage },
    { path: "map", title: "Map", tab: "Federation", view: overview },
    {
        path: "proposals",
        title: "Proposals",
        tab: "Federation",
        view: proposals,
        count: (status) => status.consensus?.open_proposals,
    },
    { path: "memory", title: "Memory", tab: "Federation", view: memory },
];
const TABS = Map.groupBy(SECTIONS, (section) => section.tab ?? section.title);
const REFRESH_MS = 2000;
const LIVE_MS = 500; // while a view sets `memo.live`
const OUTAGES = new Map([
    ["not_running", ["The node is not running.", "This page will reconnect once you start it:", "zenmesh up"]],
    ["busy", ["The node is not responding.", "Retrying. To see why, run:", "zenmesh status"]],
    ["no_server", ["The web server is not responding.", "Retrying. If it has stopped, run:", "zenmesh web"]],
    ["logged_out", ["You are logged out.", "Open the link that this command prints:", "zenmesh web"]],
]);

const part = (id) => document.getElementById(id);
let status = null;
let statusAt = -Infinity;
let visit = { path: null };
let watching = new AbortController();
let newestTurn = 0;
let timer;

async function refresh() {
    clearTimeout(timer);
    const turn = ++newestTurn;
    const [path, search] = location.hash.slice(2).split("?");
    const [name, id] = path.split("/");
    const section = SECTIONS.find((one) => one.path === name) ?? SECTIONS[0];
    if (visit.path !== path || document.hidden) watching.abort();
    if (watching.signal.aborted && !document.hidden) watching = new AbortController();
    if (visit.path !== path) visit = { path, memo: {}, drawn: false };
    const query = Object.fromEntries(new URLSearchParams(search));
    const request = { id, query, memo: visit.memo, signal: watching.signal, redraw: refresh };
    const { content, outage } = await load((id && section.detail) || section.view, request);
    if (turn !== newestTurn) return;
    drawFrame(section, outage);
    if (content || !visit.drawn) render(part("view"), h("div.stack", { key: path }, content));
    if (!visit.drawn && turn > 1) {
        scrollTo(0, 0);
        if (document.activeElement === document.body) part("view").focus({ preventScroll: true });
    }
    visit.drawn = true;
    if (!document.hidden) timer = setTimeout(refresh, visit.memo.live && !outage ? LIVE_MS : REFRESH_MS);
}

async function load(view, request) {
    try {
        if (performance.now() - statusAt >= REFRESH_MS) {
            status = await call("status");
            statusAt = performance.now();
        }
        if (status.role === "applicant") return { content: notMember() };
        return { content: await view({ ...request, status }) };
    } catch (error) {
        if (!(error instanceof ApiError)) reportError(error);
        const outage = OUTAGES.get(error.kind);
        return outage ? { outage } : { content: notice("bad", "Failed to load this view.", error.message) };
    }
}

function notMember() {
    const advice = status.pending_join
        ? empty(`This swarm has asked to join: ${status.pending_join.reason}`)
        : empty("Ask a member for a ticket, and paste it into this command.", "zenmesh join -");
    return card("Not in a federation yet", null, advice);
}

function drawFrame(current, outage) {
    const waiting = outage ? 0 : status?.reviews;
    const link = (title, sections) => {
        const count = status ? sum(sections, (section) => section.count?.(status) ?? 0) : 0;
        const attributes = { href: `#/${sections[0].path}`, "aria-current": sections.includes(current) && "page" };
        return h("a", attributes, title, count > 0 && h("span.count", {}, count));
    };
    const siblings = TABS.get(current.tab)?.map((section) => link(section.title, [section]));
    const state = outage || !status ? badge("offline") : badge(status.lifecycle, status.swarm);
    const theme = h("button.theme", { key: "theme", "aria-label": "Toggle dark mode", onclick: switchTheme });
    render(
        part("nav"),
        [...TABS].map((tab) => link(...tab)),
    );
    render(part("siblings"), siblings && h("div.tabs", { role: "navigation", "aria-label": current.tab }, siblings));
    render(part("tools"), state, theme, !outage && submitButton());
    render(
        part("banner"),
        outage && notice("bad", outage[0], [outage[1], " ", h("code", {}, outage[2])]),
        waiting > 0 && ![home, reviews].includes(current.view) && may("admin") && reminder(waiting),
        !outage && current.view !== home && status?.pairings?.map((one) => notice("busy", ...joinRequest(one))),
    );
    part("view").classList.toggle("stale", Boolean(outage));
    const title = waiting > 0 ? `(${waiting}) ${current.title}` : current.title;
    document.title = [title, status?.swarm, "zenmesh"].filter(Boolean).join(" · ");
}

function reminder(count) {
    const text = count === 1 ? "A change is awaiting your review." : `${count} changes are awaiting your review.`;
    return notice("busy", text, h("a", { href: "#/reviews" }, "Open"));
}

function switchTheme() {
    const { style } = document.documentElement;
    const dark = style.colorScheme
        ? style.colorScheme === "dark"
        : matchMedia("(prefers-color-scheme: dark)").matches;
    localStorage.setItem("theme", (style.colorScheme = dark ? "light" : "dark"));
}

document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
finishLogin();
addEventListener("hashchange", refresh);
addEventListener("visibilitychange", refresh);
addEventListener("acted", () => {
    statusAt = -Infinity;
    refresh();
});
refresh();
