"""Placeholder for miniupnpc (see zenmesh's packaging/README.md): the names exist, nothing is sent."""


class UPnP:
    """The only name that libp2p uses."""

    def __init__(self, *_args: object, **_kwargs: object) -> None:
        raise NotImplementedError(
            "this environment holds zenmesh's placeholder for miniupnpc. Install the real one to use it."
        )
