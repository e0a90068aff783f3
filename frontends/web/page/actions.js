// Actions that change state. Each `…Button` function returns false if the login lacks the required scope.

import { call, carryOut, may, withJson } from "./api.js";
import { h, render } from "./dom.js";
import { distinct, number, plural, shortId } from "./format.js";
import { SETTINGS } from "./settings.js"; // the server makes it from the table of settings
import { button, notice, select } from "./widgets.js";

const TOAST_MS = 5000;
const MAX_COMMENT = 16_000; // the node's limit, in characters
let toastTimer;

export const submitButton = () => may("tasks") && button("New task", newTask, "primary");

export function cancelButton(task) {
    if (task.warning_codes?.includes("cancel_unconfirmed")) {
        const risk = h("p", {}, `The task will end here, but ${task.swarm} may still complete it.`);
        const abandon = cancellation(task, { abandon: true });
        return may("tasks") && button("Abandon task", () => ask("Stop waiting for the outcome?", risk, "Abandon", abandon));
    }
    const text = h("p", {}, "The agent will stop, and the task will end without a result.");
    const cancel = cancellation(task);
    return (
        may("tasks") &&
        button("Cancel task", () => ask(`Cancel task ${shortId(task.id)}?`, text, "Cancel task", cancel))
    );
}

/** Returns the action that cancels a task. Its repetition is refused if the first request has ended the task. */
const cancellation = ({ id }, options) => (_, isRepeated) =>
    call("task/cancel", { task: id, ...options }).catch(async (error) => {
        if (!isRepeated || (await call("task/show", { task: id, peek: true })).state !== "CANCELLED") throw error;
    });

export function abandonButton(task) {
    const text = h("p", {}, "The remaining on_cancel handlers will not run, so their steps will not be undone.");
    const abandon = cancellation(task, { abandon_cleanup: true });
    return may("tasks") && button("Abandon cleanup", () => ask("Abandon the cleanup?", text, "Abandon", abandon));
}

export function dismissButton(conversation) {
    const dismiss = async () => {
        await carryOut(() => call("conversation/dismiss", { conversation }), toastOutcome);
        dispatchEvent(new Event("acted"));
    };
    return may("tasks") && button("Dismiss", dismiss);
}

export function cancelPlanButton({ name }) {
    const text = h("p", {}, "Unfinished steps will be cancelled. Completed steps keep their results.");
    const cancel = () => call("plan/cancel", { name });
    return may("tasks") && button("Cancel plan", () => ask(`Cancel the plan ${name}?`, text, "Cancel plan", cancel));
}

/** Returns the owner's buttons for a review. `cut` is true if only part of the diff is shown. */
export function reviewButtons({ id, swarm }, cut, comments) {
    const comment = (label, required) => field(label, h("textarea", { name: "comment", rows: 4, required }));
    const counted = () => plural(comments.all().length, "line comment");
    const decide = (verb, operation, form, style) => {
        const act = async ({ branch, comment, lines }) => {
            const text = [comment, lines].filter(Boolean).join("\n\n");
            const excess = [...text].length - MAX_COMMENT;
            if (excess > 0) throw new Error(`Your comments are ${number(excess)} characters too long.`);
            await call(operation, { review: id, branch: branch?.trim() || undefined, comment: text || undefined });
            if (lines !== undefined) comments.clear();
        };
        return button(verb, () => ask(`${verb} the change requested by ${swarm}`, form(), verb, act), style);
    };
    const unsent = () =>
        comments.all().length > 0 && notice("warn", `You have ${counted()}.`, "Only Send back submits comments.");
    const reject = () => [
        unsent(),
        h("p", {}, "Tasks that depend on this change will not start."),
        comment("Comment (optional)"),
    ];
    const sendBack = (lines = comments.message()) => [
        h("p", {}, "Your comment is sent to the agent, and its revised change arrives as a new review."),
        lines ? comment("Anything else? (optional)") : comment("What should change?", true),
        lines && field(counted(), h("textarea.mono", { name: "lines", rows: 8, readonly: true }, lines)),
    ];
    const accept = () => [
        unsent(),
        cut && notice("warn", "Only part of the diff is shown.", "Accepting includes the whole change."),
        h("p", {}, "The change becomes a new branch. Your files and your other branches are not modified."),
        field("Branch (optional)", h("input", { name: "branch", placeholder: `zenmesh/${swarm}-${shortId(id)}` })),
        comment("Comment (optional)"),
    ];
    return (
        may("admin") && [
            decide("Reject", "review/reject", reject),
            decide("Send back", "review/send-back", sendBack),
            decide("Accept", "review/accept", accept, "primary"),
        ]
    );
}

export function stopButton({ task, borrower }) {
    const form = () => [
        h("p", {}, `The task will fail, and ${borrower} will be notified.`),
        field("Reason", h("input", { name: "reason", maxlength: 200, autocomplete: "off" })),
    ];
    const stop = ({ reason }) => call("lent/stop", { task, reason, swarm: borrower });
    return may("admin") && button("Stop", () => ask(`Stop task ${shortId(task)}?`, form(), "Stop task", stop));
}

export function moveButton(agent, swarms) {
    const form = () => [
        h("p", {}, "The agent saves its state, and its task continues at the destination swarm."),
        field("Destination", select({ name: "swarm" }, [["", "Any swarm"], ...swarms])),
    ];
    const move = async ({ swarm }) => {
        const started = await call("migrate", { agent, swarm: swarm || null });
        if (started.state === "ABORTED") throw new Error(started.cause);
        toast(`${agent} is moving.`);
    };
    const isRepeatable = false; // the agent may have another task by then
    return may("admin") && button("Move", () => ask(`Move ${agent}`, form(), "Move", move, isRepeatable));
}

export function drainButton(draining) {
    const [verb, text] = draining
        ? ["Resume", "This swarm will accept new tasks again."]
        : ["Drain", "This swarm will stop accepting new tasks, and its busy agents will move to other swarms."];
    const drain = () => call("drain", { undo: draining });
    return may("admin") && button(verb, () => ask(`${verb} this swarm?`, h("p", {}, text), verb, drain));
}

/** `summary` returns the elements that identify the proposal. */
export function voteButton({ proposal, action }, verb, summary) {
    const form = () => [
        summary(),
        h("p", {}, "You are voting on behalf of your swarm. Votes cannot be changed."),
        field("Reason (optional)", h("input", { name: "reason" })),
    ];
    const vote = async ({ reason }) => {
        await call("vote", { proposal, choice: verb.toLowerCase(), reason });
        toast("Your vote was submitted.");
    };
    return may("admin") && button(verb, () => ask(`${verb}: ${action} (${shortId(proposal)})`, form(), verb, vote));
}

async function newTask() {
    const pools = await call("agents").then(
        ({ agents, offers }) => [...offers, ...agents],
        (error) => toast(error.message),
    );
    if (!pools) return;
    if (!pools.length) return toast("No agents are available to you yet. See: zenmesh lend --help");
    const types = distinct(pools.map((pool) => pool.type));
    const swarms = distinct(pools.map((pool) => pool.swarm));
    const choices = {
        swarm: [[["", "Any trusted swarm"], ...swarms]],
        priority: [["low", "normal", "high", "critical"], "normal"],
    };
    const form = [
        field("Input", h("textarea", { name: "input", rows: 6, placeholder: "What should the agent do?" })),
        h(
            "div.pair",
            {},
            field("Agent type", select({ name: "type" }, types)),
            field("Send as", select({ name: "format" }, ["Text", "JSON"])),
            SETTINGS.map((setting) => settingField(setting, choices[setting.name])),
        ),
        h(
            "datalist",
            { id: "types" },
            types.map((value) => h("option", { value })),
        ),
        h(
            "p.muted",
            {},
            "To send a repository, use ",
            h("code", {}, "zenmesh task submit --repo ."),
            " in a terminal.",
        ),
    ];
    const key = crypto.randomUUID(); // so that a retry does not create a second task
    ask("New task", form, "Submit", async ({ input, format, type, ...given }) => {
        const settings = SETTINGS.filter(({ name }) => given[name]).map(({ name, bounds }) => [
            name,
            bounds ? Number(given[name]) : given[name],
        ]);
        const fields = { ...Object.fromEntries(settings), type, key, rerun: false, shared: false };
        const body = format === "JSON" ? withJson(fields, "input", input) : { ...fields, data: base64(input) };
        const task = await call("task/submit", body);
        if (task.warnings.length) toast(task.warnings.join("; "));
        location.hash = `#/tasks/${task.id}`;
    });
}

/** Returns the field of a setting: a list if `choices` has the arguments of `select`, else a number or a text. */
function settingField({ name, type, help, bounds }, choices) {
    const label = name[0].toUpperCase() + name.slice(1).replaceAll("_", " ").replace("usd", "USD");
    if (choices) return field(label, select({ name }, ...choices));
    const range = bounds && { type: "number", min: bounds[0], max: bounds[1], step: type === "int" ? 1 : "any" };
    return field(label, h("input", { name, title: help, placeholder: bounds && "No limit", ...range }));
}

const field = (label, control) => h("label", {}, h("span", {}, label), control);
const base64 = (text) =>
    btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

/** Opens a form in a dialog, and calls `act` with its values, as `carryOut` does. It closes once that succeeds. */
export function ask(title, content, verb, act, isRepeatable = true) {
    const problem = h("div", { role: "alert" });
    const confirm = h("button.primary", {}, verb);
    const report = (outcome) => (dialog.open ? render(problem, outcome && notice(...outcome)) : toastOutcome(outcome));
    const onsubmit = async (event) => {
        event.preventDefault();
        const values = Object.fromEntries(new FormData(event.target));
        confirm.disabled = true;
        const mayRepeat = () => isRepeatable && dialog.open;
        if (await carryOut((isRepeated) => act(values, isRepeated), report, mayRepeat)) dialog.close();
        confirm.disabled = false;
        dispatchEvent(new Event("acted"));
    };
    const footer = h(
        "footer.row",
        {},
        button("Close", () => dialog.close()),
        confirm,
    );
    const form = h("form", { onsubmit }, h("h2", {}, title), content, problem, footer);
    const dialog = h("dialog", { "aria-label": title }, form);
    dialog.addEventListener("close", () => dialog.remove());
    document.body.append(dialog);
    dialog.showModal();
}

export const toastOutcome = (outcome) => outcome && toast(outcome.slice(1).join(" "));

export function toast(text) {
    const element = document.getElementById("toast");
    element.textContent = text;
    clearTimeout(toastTimer);
    toastTimer = setTimeout(() => (element.textContent = ""), TOAST_MS);
}
