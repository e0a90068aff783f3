// The diff of a waiting review: syntax colours, expandable context, and comments on lines.
//
// It is drawn once and then changes in place, because it may have many thousands of lines. The plain diff comes first.
// Both versions of a file are fetched when it comes into view: colours are right only if a whole file was read.

import { call } from "./api.js";
import { sameLine } from "./comments.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { button } from "./widgets.js";

const GROUP = 100; // lines that the browser lays out together, once they are near the window
const STEP = 20; // lines that one click unfolds
const BATCH = 10; // files in one request
const RETRY_MS = 5000;

/** Returns the function `draw` for `diffCard`. */
export function reviewLines(review, paths, comments) {
    const files = new Map();
    const wanted = [];
    const fetchWanted = async () => {
        while (wanted[0]?.element.isConnected) {
            const batch = wanted.slice(0, BATCH);
            const answer = await call("review/files", { review, paths: batch.map((file) => file.paths) }).catch(
                () => new Promise((resolve) => setTimeout(resolve, RETRY_MS)),
            );
            answer?.files.forEach((versions) => wanted.shift().complete(versions));
        }
    };
    const near = new IntersectionObserver(
        (entries) => {
            const isIdle = wanted.length === 0;
            for (const { target } of entries.filter((entry) => entry.isIntersecting)) {
                near.unobserve(target);
                wanted.push(files.get(target));
            }
            if (isIdle) fetchWanted();
        },
        { rootMargin: "100%" },
    );
    return (parsed, place, isCut) => {
        const file = new FileLines(parsed, paths[place], isCut, comments);
        files.set(file.element, file);
        if (file.paths && parsed.rows.length) near.observe(file.element);
        return file.element;
    };
}

class FileLines {
    constructor({ name, renamed, rows }, paths, isCut, comments) {
        Object.assign(this, { name: renamed ?? name, rows, paths, isCut, comments });
        this.stored = comments.all().filter((comment) => comment.file === this.name);
        this.element = h("section", { onkeydown: moveFocus }, this.groups(rows));
        this.element.querySelector("button")?.removeAttribute("tabindex");
    }

    /** Adds the colours, and a fold for each run of lines that the diff leaves out. */
    complete(versions) {
        this.versions = versions;
        let next = { before: 1, after: 1 };
        for (const row of this.rows) {
            if (row.starts && versions.after.length) row.element.replaceWith(this.fold(next, row.starts.after, row));
            if (row.kind === "hunk") continue;
            this.colour(row);
            next = { before: row.before + 1 || next.before, after: row.after + 1 || next.after };
        }
        const isDeleted = next.after === 1; // a link may have taken its place, and has a block of its own
        if (!this.isCut && !isDeleted) this.element.append(this.fold(next, versions.after.length + 1));
    }

    groups(rows) {
        return Array.from({ length: Math.ceil(rows.length / GROUP) }, (_, index) => {
            const lines = rows.slice(index * GROUP, (index + 1) * GROUP).map((row) => this.line(row));
            return h("section.lines", { style: { containIntrinsicHeight: `auto ${lines.length}lh` } }, lines);
        });
    }

    line(row) {
        const { kind, before, after, text } = row;
        const place = { file: this.name, line: after ?? before, removed: kind === "removed", code: text.slice(1) };
        const label = `Comment on ${place.removed ? "removed " : ""}line ${place.line}`;
        const onclick = () => {
            if (!row.element.nextSibling?.matches("aside")) row.element.after(this.editor(row, place, label));
            row.element.nextSibling.firstChild.focus();
        };
        const numbers = [h("i", {}, before), h("i", {}, after)];
        const gutter = place.line ? h("button", { tabindex: -1, "aria-label": label, onclick }, numbers) : numbers;
        row.element = h("div", { class: kind }, gutter, h("span", {}, text));
        if (this.versions) this.colour(row);
        const comment = this.stored.find((one) => sameLine(one, place));
        return [row.element, comment && this.editor(row, place, label, comment.text)];
    }

    /** Colours a row, unless that would change its text: the diff is what the owner accepts. */
    colour({ before, after, text, element }) {
        const parts = after ? this.versions.after[after - 1] : this.versions.before[before - 1];
        if (!parts?.some(Array.isArray) || textOf(parts) !== text.slice(1)) return;
        element.lastChild.replaceChildren(text[0], ...parts.map((part) => (Array.isArray(part) ? h(...part) : part)));
    }

    /** Returns a fold for the unchanged lines from `first` up to line `end` of the new file, where `hunk` begins. */
    fold(first, end, hunk) {
        const count = end - first.after;
        const at = (offset) => ({ before: first.before + offset, after: first.after + offset });
        const row = (line) => ({ ...line, text: ` ${textOf(this.versions.after[line.after - 1])}` });
        const lines = (from, length) => this.groups(Array.from({ length }, (_, index) => row(at(from + index))));
        const hasComment = this.stored.some(({ line, removed }) => !removed && line >= first.after && line < end);
        if (count <= 0 || hasComment) return h("section", {}, lines(0, count));
        const unfold = (text, content) =>
            button(text, () => {
                const unfolded = h("section", {}, content());
                element.replaceWith(unfolded);
                const again = [...unfolded.querySelectorAll(".fold button")].find((one) => one.key === text);
                (again ?? unfolded.querySelector("button")).focus({ preventScroll: true });
            });
        const element = h(
            "p.fold",
            {},
            count > STEP && [
                first.after > 1 && unfold(`↓ ${STEP} more`, () => [lines(0, STEP), this.fold(at(STEP), end, hunk)]),
                hunk && unfold(`↑ ${STEP} more`, () => [this.fold(first, end - STEP, {}), lines(count - STEP, STEP)]),
            ],
            unfold(`Show ${plural(count, "unchanged line")}`, () => lines(0, count)),
            h("small.clip", {}, hunk?.text?.replace(/^@@.*?@@/, "")),
        );
        return element;
    }

    editor(row, place, label, text) {
        const oninput = ({ target }) => this.comments.set({ ...place, text: target.value });
        const remove = () => {
            this.comments.set({ ...place, text: "" });
            editor.remove();
            row.element.firstChild.focus();
        };
        const editor = h(
            "aside",
            {},
            h("textarea", { rows: 2, "aria-label": label, placeholder: "What should change here?", oninput }, text),
            h("footer.row", {}, h("small.muted", {}, "Submitted with Send back."), button("Remove", remove)),
        );
        return editor;
    }
}

const textOf = (parts) => parts.map((part) => (Array.isArray(part) ? part[2] : part)).join("");

/** Tab reaches the first line of a file, and the arrow keys reach the others. */
function moveFocus(event) {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step || !event.target.matches("button")) return;
    const buttons = [...event.currentTarget.querySelectorAll("button")];
    buttons[buttons.indexOf(event.target) + step]?.focus();
    event.preventDefault();
}
