// The home view: stuck tasks and items that need the user's attention, then running tasks, then recently finished ones.

import { dismissButton } from "./actions.js";
import { call, may } from "./api.js";
import { hasPlan } from "./conversations.js";
import { size } from "./diff.js";
import { h } from "./dom.js";
import { ago, briefError, cost, duration, headline, keyOf, plural, pretty } from "./format.js";
import { requestOf, shortId, shorten, stepOf, sum, title, visible } from "./format.js";
import { fromBoth, listTasks, sharedProblem } from "./listing.js";
import { alarms } from "./overview.js";
import { checkBadge, stateBadge, subject } from "./reviews.js";
import { badge, card, empty, heading, muted } from "./widgets.js";

const MAX_RUNNING = 20; // rows of each side
const MAX_ENDED = 5;
const SEARCHED = 200; // running tasks, for their questions
const MAX_QUESTIONS = 20;
const MAX_FAILURES = 200; // counted
const SLOW_MS = 10_000; // refresh interval for expensive queries
const MAX_TROUBLED = 5; // of each kind
const STUCK_S = 60; // without an agent
const LEFT = {
    not_applied: ["queued", "to apply"],
    failed: ["failed", "failed"],
    decided_alone: ["queued", "decided"],
    plan: ["queued", "plan"],
    request: ["queued", "request"],
};

let acts = 0; // counts the user's own actions, so that their effects appear immediately
addEventListener("acted", () => acts++, { capture: true });

export async function home({ status, memo, redraw }) {
    const slowly = (name, version, ask) => remembered(memo, name, [version, Math.floor(Date.now() / SLOW_MS)], ask);
    const [requests, asked, failures, newest, running, failing, stuck, ...queues] = await Promise.all([
        openRequests(),
        openQuestions(status),
        unresolvedFailures(status),
        listTasks(status, {}, MAX_RUNNING).then(({ tasks }) => tasks.toReversed()),
        listTasks(status, { state: "RUNNING" }, SEARCHED).then(({ tasks }) => tasks.toReversed()),
        listTasks(status, { waiting_for: "retry" }, MAX_TROUBLED),
        listTasks(status, { waiting_for: "agent", min_wait_s: STUCK_S }, MAX_TROUBLED),
        ...["agent", "owner"].map((waiting_for) => listTasks(status, { waiting_for }, MAX_RUNNING)),
    ]);
    const stages = requests.map((one) => one.id + one.state);
    const [{ runs }, { reviews = [] }, { proposals = [] }, { waiting: left }] = await Promise.all([
        call("lent/list", { limit: 1 }),
        status.reviews > 0 && may("admin") && slowly("reviews", status.reviews, () => call("review/list")),
        status.consensus?.open_proposals > 0 && call("proposals"),
        slowly("left", [status.work?.tasks_done, status.work?.tasks_failed, acts, stages], () =>
            call("conversation/waiting"),
        ),
    ]);
    const asking = running.filter((task) => task.question && !task.question.schema);
    if (may("tasks")) slowly("attached", asking.length, () => asking.forEach(keepOpen));
    const applicants = proposals.some((one) => one.action === "admit") ? [] : status.pending_joins; // or else votes
    const waiting = [
        ...reviews.map(reviewItem),
        ...asking.map(questionItem),
        ...asked.questions.map(workerQuestionItem),
        ...(asked.more > 0 ? [moreItem("waiting=answer", `and ${plural(asked.more, "more question")}`)] : []),
        ...[...Map.groupBy(failures.tasks, (task) => task.type).values()].map((of) => failureItem(of, failures.older)),
        ...left.filter(({ kind }) => kind !== "question").map(leftItem),
        ...proposals
            .filter((one) => status.consensus.voting && !Object.hasOwn(one.ballots, status.swarm))
            .filter((one) => !one.action.startsWith("zenmesh:")) // autopilot votes on its own proposals
            .map(voteItem),
        ...[...(status.pairings ?? []), ...applicants].map(requestItem),
    ];
    const troubled = [...failing.tasks, ...stuck.tasks];
    const isListed = new Set(troubled.map((task) => task.id));
    const open = [...running.toReversed(), ...queues.flatMap(({ tasks }) => tasks)].filter(
        ({ id }) => !isListed.has(id) && isListed.add(id),
    );
    const own = open.slice(0, MAX_RUNNING);
    const hasMore = open.length > MAX_RUNNING || queues.some(({ older }) => older);
    const lent = runs.filter((run) => run.state === "running" && run.borrower !== status.swarm).slice(-MAX_RUNNING);
    const ended = newest
        .filter((task) => task.ended_ms && !task.parent)
        .toReversed()
        .slice(0, MAX_ENDED);
    const sizes = sizesOf([...own, ...ended], memo, redraw);
    const row = (task) => taskItem(task, sizes.get(task.id)?.value);
    const isNew = newest.length + runs.length + waiting.length === 0;
    return [
        heading("Home", `${status.swarm}, in the federation ${status.federation_name}`),
        alarms(status),
        sharedProblem(failures.problem),
        troubled.length > 0 &&
            list("Not making progress", [
                troubled.map(row),
                failing.older && moreItem("waiting=retry", "More tasks keep failing"),
                stuck.older && moreItem("waiting=agent", "More tasks are waiting for an agent"),
            ]),
        list("Waiting for you", waiting, troubled.length ? "Nothing else." : "Nothing needs your attention."),
        requests.length > 0 && list("Change requests", requests.map(changeRequestItem)),
        isNew && firstSteps(status, await call("agents")),
        list(
            "Running",
            [...own.map(row), ...lent.map(lentItem), ...(hasMore ? [moreItem("", "More tasks are in progress")] : [])],
            `No ${troubled.length ? "other " : ""}tasks are running for you or on your agents.`,
        ),
        ended.length > 0 &&
            card("Recently finished", h("a", { href: "#/tasks" }, "All tasks"), h("div.items", {}, ended.map(row))),
    ];
}

/** An agent withdraws its question when nobody is attached. The cursor lies beyond all events, so none come. */
const keepOpen = (task) => call("task/events", { task: task.id, after: 2 ** 31, attached: true }).catch(() => null);

/** Returns the last answer of `ask` while `version` stays the same. */
async function remembered(memo, name, version, ask) {
    if (memo[name]?.version !== String(version)) memo[name] = { version: String(version), answer: await ask() };
    return memo[name].answer;
}

/** Returns the known branches and sizes by task. The others are fetched one by one, and the view does not wait. */
function sizesOf(tasks, memo, redraw) {
    const withFiles = tasks.filter((task) => task.sent_files || (task.works_on && !task.ended_ms));
    const sizes = (memo.sizes = new Map(withFiles.map(({ id }) => [id, memo.sizes?.get(id) ?? {}])));
    const versionOf = (task) =>
        task.state === "RUNNING" ? Math.floor(Date.now() / SLOW_MS) : task.state + task.files;
    const stale = withFiles.filter((task) => sizes.get(task.id).version !== versionOf(task));
    const fetchStale = async () => {
        for (const task of stale) {
            const value = await call("task/size", { task: task.id }).catch(() => undefined);
            Object.assign(sizes.get(task.id), { value, version: versionOf(task) });
        }
        memo.fetching = null;
        redraw();
    };
    if (stale.length) memo.fetching ??= fetchStale();
    return sizes;
}

const list = (name, items, nothing) => card(name, null, items.length ? h("div.items", {}, items) : empty(nothing));

function item(href, state, name, about, ...figures) {
    const words = [h("strong.clip", {}, visible(shorten(name, 160))), h("small.muted", {}, about)];
    return h(
        href ? "a" : "div",
        { key: href, href },
        h("span", {}, state),
        h("div", {}, words),
        h("p.row", {}, figures),
    );
}

const joined = (...parts) => visible(parts.filter(Boolean).join(" · "));
const placeOf = (task) => `#/${task.conversation ? "conversations" : "tasks"}/${task.id}`;
const branchOf = (work) => work?.branch && h("code.clip", { title: "Branch" }, visible(work.branch));
const sizeOf = (work) =>
    work?.files_changed > 0 && [work.partial && muted("at least"), size(work.files_changed, work)];
const checkOf = ({ check, ended_ms }) =>
    check && (check.status === "not_run" && !ended_ms ? badge("check pending") : checkBadge(check, "check "));

function reviewItem(review) {
    const about = joined(`${review.swarm} asked ${review.type}`, ago(review.since_ms), cost(review));
    const state = badge("in review", "review");
    return item(`#/reviews/${review.id}`, state, subject(review), about, sizeOf(review), checkOf(review));
}

/** Returns the open change requests that this node has sent and, if the login may see them, those it has received. */
async function openRequests() {
    const operations = ["request/sent", ...(may("admin") ? ["request/received"] : [])];
    const lists = await Promise.all(operations.map((name) => call(name).catch(() => ({ requests: [] }))));
    return lists.flatMap(({ requests }) => requests).filter((request) => request.waits_for);
}

function changeRequestItem(request) {
    const isSent = "in_inbox" in request;
    const party = { agent: "the agent", owner: isSent ? request.owner : "you", requester: request.requester };
    const about = joined(
        shortId(request.id),
        `${isSent ? "" : `from ${request.requester} `}to ${request.project}`,
        `waiting for ${party[request.waits_for]}`,
        request.reason,
        cost(request),
    );
    const ofOwner = request.review ? `#/reviews/${request.review}` : `#/lent/${request.id}`;
    return item(isSent ? `#/tasks/${request.id}` : ofOwner, stateBadge(request), request.text, about);
}

function questionItem(task) {
    const text = hasPlan(task) ? "Approve the plan?" : task.question.fields?.[0]?.text || task.question.text;
    const about = joined(`${task.type} at ${task.swarm}`, title(task));
    return item(`#/conversations/${task.id}`, badge("queued", "question"), text, about);
}

/** Returns the oldest questions from `task.ask`. */
async function openQuestions(status) {
    const ask = (source, signal) => call("question/list", { ...source, limit: MAX_QUESTIONS }, signal);
    const pages = await fromBoth(status, ask);
    const all = pages.flatMap(({ questions = [] }) => questions).sort((a, b) => a.asked_ms - b.asked_ms);
    const questions = all.slice(0, MAX_QUESTIONS);
    return { questions, more: sum(pages, ({ total = 0 }) => total) - questions.length };
}

/** Returns the newest failed tasks that have not been rerun or dismissed. */
const unresolvedFailures = (status) => listTasks(status, { unresolved: true }, MAX_FAILURES);

/** One item for the failed tasks of an agent type, which describes the newest of them. */
function failureItem(tasks, mayBeMore) {
    const [task] = tasks;
    const about = joined(task.cleans_up && "cleanup", ago(task.ended_ms), briefError(task));
    if (tasks.length === 1 && !mayBeMore) return item(`#/tasks/${task.id}`, badge("failed"), headline(task), about);
    const name = `${mayBeMore ? "At least " : ""}${plural(tasks.length, `${task.type} task`)} failed`;
    const href = `#/tasks?${new URLSearchParams({ state: "unresolved", type: task.type })}`;
    return item(href, badge("failed"), name, `Latest: ${joined(keyOf(task), about)}`);
}

function workerQuestionItem({ task, type, swarm, summary, text, asked_ms, caller, user }) {
    const about = joined(`${type} at ${swarm}`, requestOf({ caller, user }), ago(asked_ms), shorten(summary, 80));
    return item(`#/tasks/${task}`, badge("queued", "question"), text, about);
}

const moreItem = (query, text) => item(`#/tasks?${query}`, badge("more"), text, "Show them in Work");

/** A follow-up item from a finished turn. The UI cannot write the user's files, so it shows the command. */
function leftItem({ conversation, title, repository, kind, text, since_ms, command }) {
    const name = visible(title) || `Conversation ${shortId(conversation)}`;
    const link = h("a", { href: `#/conversations/${conversation}` }, h("strong", {}, name));
    return h(
        "div",
        { key: `${conversation} ${kind}` },
        h("span", {}, badge(...LEFT[kind])),
        h("div", {}, link, h("small.muted", {}, joined(ago(since_ms), repository, text))),
        h("p.row", {}, h("code", {}, command), dismissButton(conversation)),
    );
}

function voteItem({ action, details, proposer, left_s }) {
    const name = `${action}: ${Object.values(details).map(pretty).filter(Boolean).join(", ")}`;
    return item(
        "#/proposals",
        badge("open", "vote"),
        name,
        joined(`by ${proposer}`, `${duration(left_s * 1000)} left`),
    );
}

/** A join request. The web UI cannot admit it, because tickets are only issued over the control socket. */
export function joinRequest({ swarm, code }) {
    const command = h("code", {}, `zenmesh federation admit ${swarm}`, code && ` --code ${code}`);
    const advice = [command, " For a laptop, add ", h("code", {}, "--no-vote")];
    if (!code) return [`${swarm} is asking to join.`, advice];
    return [
        `${swarm} is asking to join, with the code ${code.slice(0, 3)} ${code.slice(3)}.`,
        [`Contact ${swarm}, and only admit them if you both see the same code: `, ...advice],
    ];
}

const requestItem = (one) => item(null, badge("open", "request"), ...joinRequest(one));

function taskItem(task, work) {
    const agent = task.swarm ? `${task.type} at ${task.swarm}` : task.type;
    const about = joined(
        agent,
        ago(task.ended_ms ?? task.submitted_ms),
        cost(task),
        stepOf(task) || (task.state === "QUEUED" && task.reason),
    );
    const isFailing = task.waiting_for === "retry";
    const state = task.review ? stateBadge(task.review) : isFailing ? badge("failed", "retrying") : badge(task.state);
    const change = task.review ?? work;
    return item(placeOf(task), state, headline(task), about, branchOf(change), sizeOf(change), checkOf(task));
}

function lentItem(run) {
    const { progress, counts } = run;
    const commands = counts?.commands > 0 && plural(counts.commands, "command");
    const about = joined(`your ${run.type}, for ${run.borrower}`, ago(run.started_ms), cost(run), commands);
    const figures = [
        branchOf(progress),
        sizeOf({ ...progress, partial: true }),
        progress?.checking && badge("checking"),
    ];
    return item(
        `#/lent/${run.task}`,
        badge("running", "lent"),
        run.summary || `Task ${shortId(run.task)}`,
        about,
        figures,
    );
}

function firstSteps({ members }, { agents, offers }) {
    const type = [...offers, ...agents].map((pool) => pool.type).find((name) => /^\w[\w.-]*$/.test(name));
    const step = (done, text, command) =>
        h("li", {}, h("p.row", {}, text, done && badge("done")), h("code", {}, command));
    const steps = [
        step(members.length > 1, "1. Invite a teammate", "zenmesh invite"),
        step(Boolean(type), "2. Lend an agent", "zenmesh lend coder --preset claude --key-file FILE"),
        step(
            false,
            "3. Submit a task",
            `zenmesh task submit --type ${type ?? "coder"} --repo . --text "fix the test"`,
        ),
    ];
    return card("First steps", null, h("ol.steps", {}, steps));
}
