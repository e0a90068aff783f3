// Calls the node's API, and renews the token whenever the server rejects it.

const SCOPES = ["read", "tasks", "admin"];
const TIMEOUT_MS = 30_000;
const CONFIRM_MS = 60_000;
const REPEAT_MS = 2000;
// Other responses contain no user data, and the UI needs their numbers as plain numbers.
const EXACT = ["task/show", "question/list", "shared/get", "memory/get", "proposals", "decisions"];

/** A failed call. `kind` is a failure kind of the node, "no_server" or "logged_out". */
export class ApiError extends Error {
    constructor(kind, message, code) {
        super(message);
        Object.assign(this, { kind, code });
    }
}

let token = null;
let renewal = null;

/** Moves the key of a login link from the address bar into this origin's storage. */
export function finishLogin() {
    if (!location.hash.startsWith("#key=")) return;
    localStorage.setItem("key", location.hash.slice("#key=".length));
    history.replaceState(null, "", "/");
}

/** Returns true if the login's scope includes `scope`. */
export const may = (scope) => SCOPES.indexOf(token?.scope) >= SCOPES.indexOf(scope);

/** Returns the result of an operation. Throws ApiError, also when `signal` aborts. */
export async function call(operation, fields = {}, signal = null) {
    let answer = token && (await post(operation, token.access_token, fields, signal));
    if (!answer || answer.status === 401) {
        await (renewal ??= renew().finally(() => (renewal = null)));
        answer = await post(operation, token.access_token, fields, signal);
    }
    const { ok, error, result } = answer.body;
    if (!ok) throw new ApiError(error.kind, error.message, error.error_code);
    return result;
}

const mayHaveHappened = ({ kind, code, message }) =>
    ["no_server", "not_running", "busy"].includes(kind) ||
    code === "shared_unavailable" ||
    message.startsWith("the node did not respond");

/**
 * Runs `act`, and returns whether it is known to have succeeded. `report` receives the arguments of a notice, or null.
 * If the reply is lost, `act` is repeated while `mayRepeat()`, so a repetition must not have a second effect.
 */
export async function carryOut(act, report, mayRepeat = () => true) {
    const deadline = Date.now() + CONFIRM_MS;
    const doubt = (text) => report(["warn", "The outcome is unconfirmed.", text]);
    for (let isRepeated = false; ; isRepeated = true) {
        try {
            await act(isRepeated);
            report(isRepeated ? ["good", "Confirmed.", "The node has carried out the action."] : null);
            return true;
        } catch (error) {
            if (!mayHaveHappened(error)) {
                if (isRepeated) doubt(`The first reply was lost, and the node now says: ${error.message}`);
                else report(["bad", "The action failed.", error.message]);
                return false;
            }
            if (mayRepeat()) {
                doubt(`Asking the node again… (${error.message})`);
                await new Promise((resolve) => setTimeout(resolve, REPEAT_MS));
            }
            if (mayRepeat() && Date.now() < deadline) continue;
            doubt(`The action may have been carried out, so check before you repeat it. (${error.message})`);
            return false;
        }
    }
}

/** Parses JSON. Numbers that a double would round keep their exact digits, if the browser supports that. */
export function parse(text) {
    if (!JSON.rawJSON || !/[\d.]{16}/.test(text)) return JSON.parse(text);
    const inexact = (value, source) => /^-?[\d.]{16,}$/.test(source) && String(value) !== source;
    return JSON.parse(text, (_, value, { source }) => (inexact(value, source) ? JSON.rawJSON(source) : value));
}

/** Returns a request body with the JSON `text` as its field `name`. Re-encoding the text could change its numbers. */
export function withJson(fields, name, text) {
    JSON.parse(text); // throws unless it is one value
    return `{"${name}":${text},${JSON.stringify(fields).slice(1)}`;
}

async function renew() {
    const { status, body } = await post("token", localStorage.getItem("key") ?? "");
    if (status !== 200) throw new ApiError("logged_out", body.error.message);
    token = body;
}

async function post(operation, bearer, fields, signal) {
    try {
        const response = await fetch(`/v1/${operation}`, {
            method: "POST",
            headers: { Authorization: `Bearer ${bearer}`, "Content-Type": "application/json" },
            body: typeof fields === "string" ? fields : JSON.stringify(fields),
            signal: AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), signal].filter(Boolean)),
        });
        const text = await response.text();
        return { status: response.status, body: EXACT.includes(operation) ? parse(text) : JSON.parse(text) };
    } catch {
        throw new ApiError("no_server", "The web server is not responding.");
    }
}
