// Calls the node's API, and renews the token whenever the server rejects it.

const SCOPES = ["read", "tasks", "admin"];
const TIMEOUT_MS = 30_000;

/** A failed call. `kind` is a failure kind of the node, "no_server" or "logged_out". */
export class ApiError extends Error {
    constructor(kind, message) {
        super(message);
        this.kind = kind;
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
    if (!answer.body.ok) throw new ApiError(answer.body.error.kind, answer.body.error.message);
    return answer.body.result;
}

/** Parses JSON. Integers too large for a double keep their exact digits, if the browser supports that. */
export function parse(text) {
    if (!JSON.rawJSON || !/[:[,\s-]\d{16}|^\d{16}/.test(text)) return JSON.parse(text);
    const inexact = (value) => typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;
    return JSON.parse(text, (_, value, { source }) => (inexact(value) ? JSON.rawJSON(source) : value));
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
            body: JSON.stringify(fields),
            signal: AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), signal].filter(Boolean)),
        });
        const text = await response.text();
        // Other responses contain no user data, and the UI needs their numbers as plain numbers.
        const exact = ["task/show", "shared/get", "memory/get"].includes(operation);
        return { status: response.status, body: exact ? parse(text) : JSON.parse(text) };
    } catch {
        throw new ApiError("no_server", "The web server is not responding.");
    }
}
