// The owner's line comments on a review. They are stored in the browser until the change is sent back.

import { shorten } from "./format.js";

const PREFIX = "comments ";
const MAX_QUOTED = 200; // characters of a line of code

/** Each comment is `{file, line, removed, code, text}`. Every call reads the storage, which other tabs share. */
export class Comments {
    constructor(review) {
        this.name = PREFIX + review;
    }

    all() {
        return JSON.parse(localStorage.getItem(this.name) ?? "[]");
    }

    /** Stores a comment in place of any other on its line. An empty comment deletes the existing one. */
    set(comment) {
        const kept = [...this.all().filter((one) => !sameLine(one, comment)), comment].filter((one) =>
            one.text.trim(),
        );
        kept.sort((a, b) => a.file.localeCompare(b.file) || a.line - b.line);
        localStorage.setItem(this.name, JSON.stringify(kept));
    }

    clear() {
        localStorage.removeItem(this.name);
    }

    /** Returns the text for the agent. File names and code came from the agent, so both are quoted. */
    message() {
        const paragraph = ({ file, line, removed, code, text }) =>
            `In ${JSON.stringify(file)}, ${removed ? `removed line ${line} of the old file` : `line ${line}`}:\n` +
            `> ${shorten(code.trim(), MAX_QUOTED)}\n${text.trim()}`;
        return this.all().map(paragraph).join("\n\n").toWellFormed();
    }
}

export const sameLine = (a, b) => a.file === b.file && a.line === b.line && a.removed === b.removed;

/** Drops the comments on all reviews except these. They quote code that the node has deleted. */
export function keepCommentsOf(reviews) {
    const kept = new Set(reviews.filter((review) => review.requests.length).map((review) => PREFIX + review.id));
    for (const name of Object.keys(localStorage))
        if (name.startsWith(PREFIX) && !kept.has(name)) localStorage.removeItem(name);
}
