"""The state shared by the lender's services for leases, runs, moves and draining."""

from __future__ import annotations

from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, ToBorrowers
from mesh.protocol.work.files import Files
from mesh.protocol.work.lender.audit.history import History
from mesh.protocol.work.lender.availability import Availability
from mesh.protocol.work.lender.conversations import Conversations
from mesh.protocol.work.lender.destinations import Destinations
from mesh.protocol.work.lender.entitlement import Entitlement
from mesh.protocol.work.lender.keys import Keys
from mesh.protocol.work.lender.metering import Metering
from mesh.protocol.work.lender.negotiation.calendar import Calendar
from mesh.protocol.work.lender.offers import OwnOffers
from mesh.protocol.work.lender.project.drafts import Drafts
from mesh.protocol.work.lender.project.reviews import Reviews
from mesh.protocol.work.lender.results import Results
from mesh.protocol.work.lender.roster import Roster
from mesh.protocol.work.usage import Ledger


class LenderState:
    """Builds the components that a lender's services share. Each depends only on components built before it."""

    def __init__(self, context: Context, direct: Direct, files: Files, ledger: Ledger) -> None:
        to_borrowers = ToBorrowers(context, direct)
        self.files = files
        self.roster = Roster(context)
        self.entitlement = Entitlement(context, self.roster)
        self.availability = Availability(context, ledger)
        self.calendar = Calendar(context, self.roster, self.entitlement, self.availability)
        self.offers = OwnOffers(context, direct, self.roster, self.entitlement, self.availability)
        self.history = History(context, self.roster)
        self.metering = Metering(context, ledger, self.availability)
        self.keys = Keys(context)
        self.results = Results(context, to_borrowers, files)
        self.conversations = Conversations(context, to_borrowers, self.roster, files)
        self.drafts = Drafts(context, self.roster, self.conversations, files)
        self.reviews = Reviews(context, to_borrowers, self.roster, self.drafts, files)
        self.destinations = Destinations(context, direct, self.roster, self.entitlement)
