// Formats numbers, times and values for display.

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const number = (value) => (value < 10_000 ? value.toLocaleString("en") : COMPACT.format(value));
export const plural = (count, word) => `${number(count)} ${word}${count === 1 ? "" : "s"}`;
export const percent = (share) => `${(100 * Math.max(0, Math.min(1, share || 0))).toFixed(2)}%`;
export const clock = (ms) => new Date(ms).toTimeString().slice(0, 8);
export const ago = (ms) => (Date.now() - ms < 2000 ? "just now" : `${duration(Date.now() - ms)} ago`);
export const shortId = (id) => id.slice(0, 8);
export const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);
export const pretty = (value) => (typeof value === "string" ? value : JSON.stringify(value, null, 2));
export const sum = (rows, value) => rows.reduce((total, row) => total + value(row), 0);
export const distinct = (values) => [...new Set(values)].sort();
export const tokens = (usage) => usage.input_tokens + usage.output_tokens;
export const dollars = (usd) => `$${usd.toFixed(usd > 0 && usd < 0.01 ? 4 : 2)}`;
/** Formats an estimated cost. A plus sign means that some tokens have no price. */
export const cost = ({ cost }) => (cost?.usd == null ? null : dollars(cost.usd) + (cost.unpriced_tokens ? "+" : ""));
export const title = (task) => (task.summary && task.summary !== "null" ? task.summary : `Task ${shortId(task.id)}`);
/** Returns the key that the task's submitter chose, or "". A subtask's key is a hash. */
export const keyOf = (task) =>
    task.parent || task.started_by || task.key === task.id || /^[0-9a-f]{32}\/[0-9a-f]{32}$/.test(task.caller_key)
        ? ""
        : visible(task.caller_key ?? task.key);
/** Says who sent a request to a hosted agent. The swarm comes first, because the user is only its claim. */
export const sender = ({ swarm, user }) => (user ? `${swarm} (as ${JSON.stringify(shorten(user, 40))})` : swarm);
export const requestOf = ({ caller, user }) => caller && `request from ${sender({ swarm: caller, user })}`;
/** Returns a task's heading. JSON input reads badly, so its key is preferred. */
export const headline = (task) => (/^[[{]/.test(task.summary) && keyOf(task)) || title(task);
/** Shortens the error of a task that failed because of a call, so that the cause fits in a list. */
export const briefError = ({ error }) =>
    visible(shorten(error.replace(/(TaskFailed: )?the call to '(.+?)' \(task \w+\) failed/g, "$2"), 200));

/** Describes a task's slow or failing step. */
export const stepOf = ({ current_step, waiting_for, waiting_since_ms }) =>
    current_step &&
    `step ${current_step} ${waiting_for === "retry" ? "failing" : "running"} for ${duration(Date.now() - waiting_since_ms)}`;

export function duration(ms) {
    const seconds = Math.max(0, ms) / 1000;
    if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
    if (seconds < 100) return `${Math.round(seconds)} s`;
    if (seconds < 6000) return `${Math.round(seconds / 60)} min`;
    return seconds < 2 * 86_400 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/** Replaces control and bidirectional characters by their code points, because they can disguise code. */
export function visible(text) {
    const spelled = (character) => `‹U+${character.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0")}›`;
    return text.replace(/[\u202a-\u202e\u2066-\u2069\x00-\x08\x0e-\x1f]|\r(?!$)/gm, spelled);
}

/** Drops the colour codes that programs print for terminals. */
export const plain = (text) => text.replace(/\x1b\[[0-9;]*[A-Za-z]/g, "");
