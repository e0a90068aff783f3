"""The state shared by the lender's services for leases, runs, moves and draining."""

from __future__ import annotations

from lending.protocol.coding.lender.conversations import Conversations
from lending.protocol.coding.lender.project.drafts import Drafts
from lending.protocol.coding.lender.project.reviews import Reviews
from lending.protocol.costs.usage import Ledger
from lending.protocol.lender.audit.history import History
from lending.protocol.lender.availability import Availability
from lending.protocol.lender.destinations import Destinations
from lending.protocol.lender.entitlement import Entitlement
from lending.protocol.lender.keys import Keys
from lending.protocol.lender.metering import Metering
from lending.protocol.lender.negotiation.calendar import Calendar
from lending.protocol.lender.offers import OwnOffers
from lending.protocol.lender.output import LiveOutput
from lending.protocol.lender.questions import Questions
from lending.protocol.lender.results import Results
from lending.protocol.lender.roster import Roster
from lending.protocol.lender.saved_outcomes import SavedOutcomes
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, ToBorrowers


class LenderState:
    """Builds the components that a lender's services share. Each depends only on components built before it."""

    def __init__(self, context: Context, direct: Direct, files: Files, ledger: Ledger) -> None:
        to_borrowers = ToBorrowers(context, direct)
        self.files = files
        self.output = LiveOutput(context, to_borrowers)
        self.questions = Questions(context, to_borrowers, self.output.written.flush)
        self.outcomes = SavedOutcomes(context, self.questions.steps)
        self.roster = Roster(context, self.questions.is_calling)
        self.entitlement = Entitlement(context, self.roster)
        self.availability = Availability(context, ledger)
        self.calendar = Calendar(context, self.roster, self.entitlement, self.availability)
        self.offers = OwnOffers(context, direct, self.roster, self.entitlement, self.availability)
        self.history = History(context, self.roster)
        self.metering = Metering(ledger, self.availability)
        self.keys = Keys(context)
        self.results = Results(context, self.questions.steps, files)
        self.conversations = Conversations(context, to_borrowers, self.roster, files)
        self.drafts = Drafts(context, self.roster, self.conversations, files)
        self.reviews = Reviews(context, to_borrowers, self.roster, self.drafts, files)
        self.destinations = Destinations(context, direct, self.roster, self.entitlement)
