// Changes that others asked for in this swarm's projects: the list, and one with its diff and the owner's buttons.

import { reviewButtons } from "./actions.js";
import { call, may } from "./api.js";
import { Comments, keepCommentsOf } from "./comments.js";
import { diffCard, size } from "./diff.js";
import { cached, h } from "./dom.js";
import { ago, cost, duration, number, plain, shortId, shorten, tokens, visible } from "./format.js";
import { markdown, parsedCompletely } from "./markdown.js";
import { reviewLines } from "./review-diff.js";
import { badge, card, empty, facts, heading, muted, notice, table } from "./widgets.js";

const PROJECT_FILE = ".zenmesh.toml";
const MAX_DECIDED = 50;
const ONLY_OWNER = "Viewing reviews requires the admin scope, which this login does not have.";

export async function reviews({ status }) {
    const head = heading("Reviews", `Changes that others have requested in ${status.swarm}'s projects`);
    if (!may("admin")) return [head, h("section.card", {}, empty(ONLY_OWNER))];
    const { reviews } = await call("review/list", { all: true });
    keepCommentsOf(reviews);
    const open = reviews.filter((review) => !review.decided_ms);
    const decided = reviews.filter((review) => review.decided_ms).sort((a, b) => b.decided_ms - a.decided_ms);
    const nothing = empty(
        "No changes are awaiting review. To let others request changes to your project, run:",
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
    const [review, changes] = await Promise.all([call("review/show", { review: id }), memo.changes ?? changesOf(id)]);
    memo.changes = changes;
    const waits = review.state === "waiting";
    const comments = new Comments(review.id);
    const answer = (memo.answer ??= await parsedCompletely(review.answer));
    const diff = () =>
        diffCard(changes, {
            whole: `zenmesh review show ${shortId(review.id)}`,
            most: Infinity,
            hint: waits && "click a line number to comment",
            draw: waits && reviewLines(review.id, changes.paths, comments),
        });
    const work = h(
        "div.stack",
        {},
        talk(review, answer, !waits && comments.message()),
        commits(changes),
        check(review),
    );
    return [
        heading(subject(review), [stateBadge(review), ` requested by ${review.swarm} · ${ago(review.since_ms)}`]),
        outcome(review),
        review.note && notice("warn", "Note.", visible(review.note)),
        review.project_file &&
            notice("warn", `This modifies ${PROJECT_FILE}.`, "Your existing setup and check ran, not the new ones."),
        changedTests(review).length > 0 &&
            notice("warn", "This modifies tests or test configuration:", visible(changedTests(review).join(", "))),
        warnings([...warningsOf(review), ...(changes.warnings ?? [])]),
        h("div.split.top-aligned", {}, work, details(review)),
        (changes.diff || waits) && cached("div", waits ? "changes" : "decided-changes", review.id, diff),
        waits && h("footer.row.decision", {}, reviewButtons(review, changes.truncated, comments)),
    ];
}

const changesOf = (review) =>
    call("review/diff", { review }).catch((error) => {
        if (["usage", "failed", "rejected"].includes(error.kind)) return { problem: error.message, truncated: true };
        throw error;
    });

/** Shows the borrower the state of a task's review. */
export function askedReview({ id, review, swarm, next_turn, requested_from: project }) {
    if (!review) return null;
    const text = {
        accepted: `${swarm} accepted the change as branch ${review.branch}.`,
        rejected: `${swarm} rejected the change.`,
        sent_back: `${swarm} sent the change back${review.revising ? ", and the agent is revising it" : ""}.`,
        withdrawn: "You cancelled the request.",
        expired: `${swarm} did not review the change in time.`,
        replaced: "A later turn replaced the change.",
    }[review.state];
    const waits = `Awaiting review by ${swarm}. Expires in ${duration(review.expires_ms - Date.now())}.`;
    return card(
        project ? requestTitle(id, project) : "Review",
        h("span.row", {}, size(review.files_changed, review), stateBadge(review)),
        h(
            "div.stack.padded",
            {},
            h(
                "p",
                {},
                visible(text ?? waits),
                " ",
                next_turn && h("a", { href: `#/tasks/${next_turn}` }, "Next turn"),
            ),
            project && h("a", { href: `#/tasks/${id}` }, "Show the change"),
            !review.revising && review.sent_back?.map((text) => words(`${swarm} sent it back`, text, "own")),
            review.comment && words(`${swarm} wrote`, review.comment, "own"),
            review.note && h("p.problem", {}, visible(review.note)),
            warnings(review.warnings ?? []),
        ),
    );
}

export const stateBadge = ({ state }) => badge(state === "waiting" ? "in review" : state.replace("_", " "));

const changedTests = ({ tests, added_tests = [] }) => tests.filter((path) => !added_tests.includes(path));

const warningsOf = (review) => [...(review.warnings ?? []), ...(review.check?.warnings ?? [])];

const warnings = (texts) => [...new Set(texts)].map((text) => notice("warn", "Warning.", visible(text)));

export const subject = ({ id, requests }) =>
    shorten(visible(requests[0]?.text.trim().split("\n")[0] ?? ""), 120) || `Review ${shortId(id)}`;

function reviewTable(rows) {
    const touched = (review) =>
        [review.project_file && PROJECT_FILE, changedTests(review).length && "tests"].filter(Boolean);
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
                ` at ${shortId(commit)}. Nothing was merged or pushed.`,
            ]);
        case "sent_back":
            return notice("idle", "Sent back.", `The revised change for ${swarm} will arrive as a new review.`);
        case "withdrawn":
            return notice("idle", "Withdrawn.", `${swarm} cancelled the request.`);
        case "replaced":
            return notice("idle", "A later turn replaced this change.", newer);
    }
    return null;
}

/** Puts what somebody wrote into a frame, so that it cannot be mistaken for the page's own text. */
const framed = (who, content, style) =>
    h("figure.words", { class: style }, h("figcaption", {}, who), h("blockquote", {}, content));

const words = (who, text, style) => framed(who, visible(plain(text.trim())), style);

function talk({ requests, answer, comment, swarm }, trees, unsent) {
    return card(
        "Request",
        null,
        h(
            "div.stack.padded",
            {},
            requests.map(({ by, text }) =>
                by === "owner" ? words("You wrote", text, "own") : words(`${swarm} asked`, text),
            ),
            answer.trim() && framed("The agent answered", markdown(answer, trees)),
            comment && words("You wrote", comment, "own"),
            unsent && words("Your unsent line comments", unsent, "own"),
        ),
    );
}

function commits({ commits = [] }) {
    const messages = commits.map((message, index) => words(`Commit ${index + 1} of ${commits.length}`, message));
    return commits.length > 0 && card("Commits", null, h("div.stack.padded", {}, messages));
}

export const checkBadge = ({ status }, lead = "") => badge(status, lead + status.replace("_", " "));

function check({ check }) {
    if (!check) return notice("warn", "No check ran.", `Your project does not define one in ${PROJECT_FILE}.`);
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
        "Request ID": h("span.mono", {}, shortId(review.conversation)),
        "Requested by": review.swarm,
        Project: h("span.mono", {}, visible(review.repo)),
        "Agent type": review.type,
        Turn: review.turn,
        "Builds on": review.builds_on?.length > 0 && visible(review.builds_on.map((one) => one.branch).join(", ")),
        Change: size(review.files_changed, review),
        "New tests": review.added_tests?.length > 0 && visible(review.added_tests.join(", ")),
        Tokens: review.usage && number(tokens(review.usage)),
        "Estimated cost": cost(review),
        Expires: review.state === "waiting" && `in ${duration(review.expires_ms - Date.now())}`,
    });
    return card("Details", null, rows);
}

const requestTitle = (id, project) => visible(`Request to ${project}, task ${id.slice(0, 8)}`);

/** One turn of a change that the agent has requested from another project. */
export function requestedChange(task) {
    const text = h("p.padded.wrapped", {}, visible(task.error ?? task.reason ?? task.summary));
    return askedReview(task) ?? card(requestTitle(task.id, task.requested_from), badge(task.state), text);
}
