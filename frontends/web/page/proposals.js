// Open proposals with their votes, and the newest decisions.

import { voteButton } from "./actions.js";
import { call } from "./api.js";
import { h } from "./dom.js";
import { ago, duration, pretty, shortId, visible } from "./format.js";
import { badge, card, empty, facts, heading, meter, muted, table } from "./widgets.js";

export async function proposals({ status }) {
    const [{ proposals }, { decisions }] = await Promise.all([call("proposals"), call("decisions", { limit: 30 })]);
    return [
        heading("Proposals", "The swarms decide together, by weighted vote"),
        proposals.length
            ? proposals.map((proposal) => open(proposal, status))
            : card(
                  "Open",
                  null,
                  empty("There are no open proposals. To see what you can propose:", "zenmesh propose --help"),
              ),
        decisions.length > 0 && card("Decided", null, decided(decisions)),
    ];
}

function open(proposal, status) {
    const { approve, reject, abstain, total } = proposal.tally;
    const ballots = new Map(Object.entries(proposal.ballots));
    const voters = status.members
        .filter((row) => row.state === "ACTIVE")
        .map((row) => row.swarm)
        .sort();
    const ballot = (swarm, choice = ballots.get(swarm) ?? "no vote yet") =>
        badge(choice, `${swarm}: ${choice.toLowerCase()}`);
    const details = () =>
        facts(Object.fromEntries(Object.entries(proposal.details).map(([name, value]) => [name, pretty(value) || '""'])));
    const summary = () => [h("p.muted", {}, `Proposed by ${proposal.proposer}`), details()];
    const votes = h(
        "div.stack.padded",
        {},
        h("p", {}, `${approve} for, ${reject} against, ${abstain} abstained `, muted(`of ${total}`)),
        tally(proposal.tally),
        h(
            "div.row",
            {},
            voters.map((swarm) => ballot(swarm)),
        ),
        reasons(proposal.votes?.filter((vote) => vote.reason)),
        proposal.adopts_rules &&
            h("p", {}, `Approving also adopts rules version ${proposal.adopts_rules}.`),
        status.consensus.voting &&
            !ballots.has(status.swarm) &&
            h(
                "div.row",
                {},
                ["Approve", "Reject", "Abstain"].map((verb) => voteButton(proposal, verb, summary)),
            ),
    );
    const about = muted(
        `${shortId(proposal.proposal)} · by ${proposal.proposer} · ${duration(proposal.left_s * 1000)} left`,
    );
    return h(
        "div",
        { key: proposal.proposal },
        card(proposal.action, about, h("div.pair", {}, details(), votes)),
    );
}

function reasons(votes) {
    const line = ({ voter, choice, reason }) =>
        h("p", {}, h("strong", {}, voter), ` ${choice.toLowerCase()}`, Boolean(reason) && muted(`: ${visible(reason)}`));
    return (votes ?? []).map(line);
}

function tally({ approve, reject, abstain, total }) {
    return meter([approve / total, "good"], [reject / total, "bad"], [abstain / total, "idle"]);
}

function decided(decisions) {
    const details = (row) =>
        Object.entries(row.details)
            .map(([name, value]) => `${name}: ${pretty(value)}`)
            .join(", ");
    const what = (row) => [
        h("strong", {}, row.action),
        " ",
        h("span.muted", { title: details(row) }, details(row)),
        Boolean(row.custom_proposal) && muted(`, for custom proposal ${shortId(row.custom_proposal)}`),
        Boolean(row.void) && h("p.problem", {}, `No effect: ${row.void}`),
        reasons(row.votes),
    ];
    return table(decisions.toReversed(), (row) => row.proposal, [
        ["Proposal", what, "grow"],
        ["By", (row) => row.proposer, "wide"],
        ["Outcome", (row) => badge(row.status)],
        ["Votes", (row) => h("span.load", {}, tally(row.tally), `${row.tally.approve}/${row.tally.total}`), "wide"],
        ["Decided", (row) => ago(row.decided_ms), "wide right muted"],
    ]);
}
