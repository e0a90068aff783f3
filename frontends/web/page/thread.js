// Keeps one conversation up to date: its turns, their events, and its changes.

import { call, may } from "./api.js";
import { hasChanges } from "./diff.js";
import { merged } from "./events.js";

const TURNS = 10; // shown at first, and added by "Show earlier turns"
const MAX_EVENTS = 5000; // of one turn
const POLL_S = 10; // long-poll timeout for events
const STALE_MS = 1500;

export class Thread {
    info;
    /** The turns. Each has `task`, `prompt`, `events`, and `complete` (it has ended, and all events are loaded). */
    turns = [];
    /** The diff of the last ended turn that has files, with that `task`. */
    changes;
    #id;
    #count = TURNS;
    #updatedAt = -Infinity;
    #updating;
    #following;

    constructor(id) {
        this.#id = id;
    }

    get shown() {
        return this.turns.slice(-this.#count);
    }

    get last() {
        return this.turns.at(-1).task;
    }

    showEarlier() {
        this.#count += TURNS;
        this.expire();
    }

    /** Forces the next `update` to query the node. */
    expire() {
        this.#updatedAt = -Infinity;
    }

    /** Fetches the conversation from the node, unless the last fetch is recent. Throws ApiError. */
    async update() {
        while (this.#updating || performance.now() - this.#updatedAt > STALE_MS) {
            const asked = !this.#updating;
            await (this.#updating ??= this.#fetch().finally(() => (this.#updating = null)));
            if (asked) break;
        }
    }

    /**
     * Waits for events of the running turn, and calls `redraw` after each batch, until `signal` aborts. These requests
     * tell the node that a client is attached. After an error, the next call begins again.
     */
    follow(signal, redraw) {
        const turn = this.turns.at(-1);
        if (turn.complete || signal.aborted) return;
        if (this.#following?.turn === turn && this.#following.signal === signal) return;
        const following = (this.#following = { turn, signal });
        const loop = async () => {
            while (!turn.complete && this.#following === following) {
                await this.#read(turn, { wait_s: POLL_S, attached: may("tasks") || undefined }, signal);
                if (turn.complete) this.expire();
                await redraw();
            }
        };
        loop().catch(() => this.#following === following && (this.#following = null));
    }

    async #fetch() {
        this.#updatedAt = performance.now();
        try {
            const open = this.turns.findIndex((turn) => !turn.settled);
            const after = (open < 0 ? this.turns : this.turns.slice(0, open)).at(-1)?.task.id;
            const { turns, ...info } = await call("conversation/show", { conversation: this.#id, after });
            for (const task of turns) this.#take(task);
            this.info = info;
            this.turns.at(-1).task = newer(info.last_turn, this.last);
            const behind = this.shown.filter((turn) => !turn.complete && (!turn.after || turn.task.ended_ms));
            await Promise.all([...behind.map((turn) => this.#catchUp(turn)), this.#diff()]);
        } catch (error) {
            if (error.kind === "usage") this.turns = []; // a turn may have been removed
            this.expire();
            throw error;
        }
    }

    #take(task) {
        let turn = this.turns.find((one) => one.task.id === task.id);
        if (!turn) this.turns.push((turn = { task, prompt: task.prompt, events: [], after: 0 }));
        const settled = !task.checkpoint_due && task.review?.state !== "waiting" && !task.review?.revising;
        if (task.ended_ms !== null) Object.assign(turn, { result: task.result, settled });
        turn.task = newer(task, turn.task);
    }

    async #catchUp(turn) {
        const fields = { wait_s: 0, attached: may("tasks") || undefined }; // so the turn counts as read
        while ((await this.#read(turn, fields)) && !turn.complete && turn.task.ended_ms !== null);
    }

    /** Fetches a turn's new events, and returns whether any came. Drops duplicates, as requests may overlap. */
    async #read(turn, fields, signal) {
        const news = await call(
            "task/events",
            { task: turn.task.id, after: turn.after, typed: true, ...fields },
            signal,
        );
        const events = news.events.filter(({ seq }) => seq > (turn.events.at(-1)?.seq ?? -1));
        turn.events = merged(turn.events, events, MAX_EVENTS);
        turn.cut ||= turn.events.length === MAX_EVENTS;
        turn.after = Math.max(turn.after, news.next);
        turn.complete ||= news.ended;
        turn.task = newer(news.task, turn.task);
        return news.events.length > 0;
    }

    async #diff() {
        const task = this.turns.findLast(({ task }) => hasChanges(task))?.task;
        if (!task || (this.changes?.task.files === task.files && this.changes.task.id === task.id)) return;
        const found = await call("task/diff", { task: task.id }).catch((error) => {
            if (["usage", "failed", "rejected"].includes(error.kind)) return { problem: error.message };
            throw error;
        });
        this.changes = { ...found, task };
    }
}

/** Returns `fresh`, unless it is another task's row, or only `known` shows that the task has ended. */
const newer = (fresh, known) => (fresh.id !== known.id || (known.ended_ms && !fresh.ended_ms) ? known : fresh);
