// Changes that others asked for in this swarm's projects: the list, and one with its diff and the owner's buttons.

import { reviewButtons } from "./actions.js";
import { call, may } from "./api.js";
import { diffCard, size } from "./diff.js";
import { cached, h } from "./dom.js";
import { ago, cost, duration, number, plain, shortId, shorten, tokens, visible } from "./format.js";
import { badge, card, empty, facts, heading, muted, notice, table } from "./widgets.js";

const PROJECT_FILE = ".zenmesh.toml";
const MAX_DECIDED = 50;
const ONLY_OWNER = "Only the owner sees reviews: this login lacks the scope admin.";

export async function reviews({ status }) {
    const head = heading("Reviews", `Changes that others have asked for in the projects of ${status.swarm}`);
    if (!may("admin")) return [head, h("section.card", {}, empty(ONLY_OWNER))];
    const { reviews } = await call("review/list", { all: true });
    const open = reviews.filter((review) => !review.decided_ms);
    const decided = reviews.filter((review) => review.decided_ms).sort((a, b) => b.decided_ms - a.decided_ms);
    const nothing = empty(
        "No change waits for you. To let others ask for changes in your project:",
        'zenmesh lend dev --preset claude --key-file FILE --works-on REPO --about "what it is"',
    );
    return [
        head,
        card("Waiting", null, open.length ? reviewTable(open) : nothing),
        decided.length > 0 && card("Decided", null, reviewTable(decided.slice(0, MAX_DECIDED))),
    ];
}

export async function review({ id, memo }) {
    if (!may("admin")) return h("section.card", {}, empty(ONLY_OWNER));
    const review = await call("review/show", { review: id });
    const changes = (memo.changes ??= await call("review/diff", { review: id }).catch((error) => {
        if (["usage", "failed", "rejected"].includes(error.kind)) return { problem: error.message, truncated: true };
        throw error;
    }));
    const waits = review.state === "waiting";
    const diff = () => diffCard(changes, { whole: `zenmesh review show ${shortId(review.id)}`, most: Infinity });
    const work = h("div.stack", {}, talk(review), commits(changes), check(review));
    return [
        heading(
            subject(review),
            [stateBadge(review), ` asked by ${review.swarm} · ${ago(review.since_ms)}`],
            waits && reviewButtons(review, changes.truncated),
        ),
        outcome(review),
        review.note && notice("warn", "Note.", visible(review.note)),
        review.project_file &&
            notice("warn", `It changes ${PROJECT_FILE}.`, "Your own set-up and check ran, not the new ones."),
        review.tests.length > 0 &&
            notice("warn", "It changes tests, or how they run:", visible(review.tests.join(", "))),
        warnings([...warningsOf(review), ...(changes.warnings ?? [])]),
        h("div.split.top-aligned", {}, work, details(review)),
        (changes.diff || waits) && cached("div", "changes", review.id, diff),
    ];
}

/** Shows the borrower the state of a task's review. */
export function askedReview({ review, swarm, next_turn }) {
    if (!review) return null;
    const text = {
        accepted: `${swarm} has accepted the change, as the branch ${review.branch}.`,
        rejected: `${swarm} has rejected the change.`,
        sent_back: `${swarm} has sent the change back.`,
        expired: `${swarm} has not reviewed the change in time.`,
        replaced: "A later turn has replaced the change.",
    }[review.state];
    const waits = `The change waits for ${swarm}, for up to ${duration(review.expires_ms - Date.now())}.`;
    return card(
        "Review",
        h("span.row", {}, size(review.files_changed, review), stateBadge(review)),
        h(
            "div.stack.padded",
            {},
            h("p", {}, visible(text ?? waits), " ", next_turn && h("a", { href: `#/tasks/${next_turn}` }, "Next turn")),
            review.comment && words(`${swarm} wrote`, review.comment, "own"),
            review.note && h("p.problem", {}, visible(review.note)),
            warnings(review.warnings ?? []),
        ),
    );
}

export const stateBadge = ({ state }) => badge(state === "waiting" ? "in review" : state.replace("_", " "));

const warningsOf = (review) => [...(review.warnings ?? []), ...(review.check?.warnings ?? [])];

const warnings = (texts) => [...new Set(texts)].map((text) => notice("warn", "Warning.", visible(text)));

const subject = ({ id, requests }) =>
    shorten(visible(requests[0]?.text.trim().split("\n")[0] ?? ""), 120) || `Review ${shortId(id)}`;

function reviewTable(rows) {
    const touched = ({ project_file, tests }) => [project_file && PROJECT_FILE, tests.length && "tests"].filter(Boolean);
    const request = (review) => [
        h("a", { href: `#/reviews/${review.id}` }, h("strong", {}, subject(review))),
        h(
            "p.muted.wrapped",
            {},
            `${review.swarm} asked ${review.type}`,
            touched(review).length > 0 && ` · changes ${touched(review).join(" and ")}`,
            warningsOf(review).length > 0 && " · has warnings",
        ),
    ];
    return table(rows, (review) => review.id, [
        ["Request", request, "grow"],
        ["State", stateBadge],
        ["Change", (review) => size(review.files_changed, review), "wide"],
        ["Check", (review) => review.check && checkBadge(review.check), "wide"],
        ["Est. cost", cost, "wide right"],
        ["Since", (review) => ago(review.decided_ms ?? review.since_ms), "wide right muted"],
    ]);
}

function outcome({ state, branch, commit, replaced_by, swarm }) {
    const newer = replaced_by && h("a", { href: `#/reviews/${replaced_by}` }, "Open the new review");
    switch (state) {
        case "accepted":
            return notice("good", "Accepted.", [
                "Your repository has the new branch ",
                h("code", {}, visible(branch)),
                ` at ${shortId(commit)}. Nothing is merged or pushed.`,
            ]);
        case "sent_back":
            return notice("idle", "Sent back.", `The next turn of the task of ${swarm} comes as a new review.`);
        case "replaced":
            return notice("idle", "A later turn has replaced this change.", newer);
    }
    return null;
}

/** Quotes a text verbatim in a frame, so that it cannot be mistaken for the page's own text. */
const words = (who, text, style) =>
    h("figure.words", { class: style }, h("figcaption", {}, who), h("blockquote", {}, visible(plain(text.trim()))));

function talk({ requests, answer, comment, swarm }) {
    return card(
        "Request",
        null,
        h(
            "div.stack.padded",
            {},
            requests.map(({ by, text }) =>
                by === "owner" ? words("You wrote", text, "own") : words(`${swarm} asked`, text),
            ),
            answer.trim() && words("The agent answered", answer),
            comment && words("You wrote", comment, "own"),
        ),
    );
}

function commits({ commits = [] }) {
    const messages = commits.map((message, index) => words(`Commit ${index + 1} of ${commits.length}`, message));
    return commits.length > 0 && card("Commits", null, h("div.stack.padded", {}, messages));
}

const checkBadge = ({ status }) => badge(status.replace("_", " "));

function check({ check }) {
    if (!check) return notice("warn", "No check ran.", `Your project has none in ${PROJECT_FILE}.`);
    const output = visible(plain(check.output)).trimEnd();
    return card(
        "Your check",
        h("span.row", {}, check.rounds > 0 && muted(`in run ${check.rounds + 1}`), checkBadge(check)),
        h("pre", { tabindex: 0 }, muted(`$ ${visible(check.command)}\n`), output),
    );
}

function details(review) {
    const rows = facts({
        ID: h("span.mono", {}, shortId(review.id)),
        "Asked by": review.swarm,
        Project: h("span.mono", {}, visible(review.repo)),
        "Agent type": review.type,
        Turn: review.turn,
        "Builds on": review.builds_on?.length > 0 && visible(review.builds_on.map((one) => one.branch).join(", ")),
        Change: size(review.files_changed, review),
        Tokens: review.usage && number(tokens(review.usage)),
        "Estimated cost": cost(review),
        Expires: review.state === "waiting" && `in ${duration(review.expires_ms - Date.now())}`,
    });
    return card("Details", null, rows);
}
