// Shows a patch in git's format: one block for each file, with line numbers and colours.
// The server has already escaped invisible characters.

import { h } from "./dom.js";
import { number, plural, shortId, sum } from "./format.js";
import { card, empty, muted } from "./widgets.js";

const MAX_LINES = 3000;

export const hasChanges = (task) => task.ended_ms && (task.review || (task.files && task.sent_files));

/** Returns the card with a task's diff. It has no apply command if the task changes a lender's project. */
export function taskDiff(task, changes, open) {
    const [whole, apply] = ["diff", "apply"].map((verb) => `zenmesh task ${verb} ${shortId(task.id)}`);
    return diffCard(changes, { whole, apply: task.repo && !task.works_on && apply, open });
}

/**
 * Returns a card with at most `most` lines of a diff. The commands `whole` and `apply` print and apply it.
 * `draw(file, place, isCut)` returns the lines of a file, if plain ones are not enough.
 */
export function diffCard({ diff, truncated, problem }, { whole, apply, hint, open = true, most = MAX_LINES, draw }) {
    if (!diff) return card("Changes", null, empty(problem ?? "The agent did not change any files."));
    const files = parse(diff.split("\n"));
    let room = most;
    const blocks = files.map((file, place) => {
        const lines = draw
            ? draw(file, place, truncated && file === files.at(-1))
            : file.rows.slice(0, room).map(line);
        const block = fileBlock(file, open, room, lines);
        room = Math.max(0, room - file.rows.length);
        return block;
    });
    const cut = truncated || sum(files, (file) => file.rows.length) > most;
    return card(
        "Changes",
        h(
            "span.row",
            {},
            muted(truncated && "the first ", plural(files.length, "file"), hint && ` · ${hint}`),
            apply && h("code", {}, apply),
        ),
        blocks,
        cut && empty("This diff is truncated. To see all of it, run:", whole),
    );
}

/** Shows the added and removed lines of a change, and the number of `files` unless that is null. */
export function size(files, { added, removed }) {
    const lines = [h("b.good", {}, `+${number(added)}`), " ", h("b.bad", {}, `−${number(removed)}`)];
    return h("span.size", {}, files !== null && `${plural(files, "file")} `, lines);
}

function parse(lines) {
    const files = [];
    let file, before, after;
    for (const text of lines) {
        const hunk = /^@@ -(\d+)(?:,\d+)? \+(\d+)/.exec(text);
        if (text.startsWith("diff --git ") || !file) {
            files.push((file = { name: nameOf(text.replace("diff --git ", "")), notes: [], rows: [] }));
        } else if (hunk) {
            [before, after] = [Number(hunk[1]), Number(hunk[2])];
            file.rows.push({ kind: "hunk", text, starts: { before, after } });
        } else if (file.rows.length === 0) {
            if (/^(new|old|deleted) /.test(text)) file.notes.push(text.replace("file mode 100644", "file"));
            if (text === "binary contents") file.notes.push("binary");
            if (text.startsWith("rename from ")) file.name = unquoted(text.slice("rename from ".length));
            if (text.startsWith("rename to ")) file.renamed = unquoted(text.slice("rename to ".length));
        } else if (text[0] === "+") file.rows.push({ kind: "added", after: after++, text });
        else if (text[0] === "-") file.rows.push({ kind: "removed", before: before++, text });
        else if (text[0] === " ") file.rows.push({ before: before++, after: after++, text });
        else if (text) file.rows.push({ kind: "hunk", text });
    }
    return files;
}

/** Returns the name in "a/NAME b/NAME". The two are equal, except in a rename, which has lines of its own. */
const nameOf = (paths) => paths.slice(0, Math.floor(paths.length / 2)).replace(/^a\/|^"a\/(.*)"$/s, "$1");

/** Git puts an unusual name into quotes. The server has undone the escapes within them. */
const unquoted = (name) => name.replace(/^"(.*)"$/s, "$1");

const line = ({ kind, before, after, text }) =>
    h("div", { class: kind }, h("i", {}, before), h("i", {}, after), h("span", {}, text));

function fileBlock({ name, renamed, notes, rows }, open, room, lines) {
    const count = (kind) => rows.filter((row) => row.kind === kind).length;
    const missing = rows.length > room ? [`${plural(rows.length - room, "line")} not shown`] : [];
    const summary = h(
        "summary",
        {},
        rows.length > 0 && size(null, { added: count("added"), removed: count("removed") }),
        h("strong", {}, name, renamed && ` → ${renamed}`),
        " ",
        muted([...notes, ...missing].join(", ")),
    );
    return h("details.diff", { open }, summary, lines);
}
