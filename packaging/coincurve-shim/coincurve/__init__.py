"""Placeholder for coincurve (see zenmesh's packaging/README.md): the names exist, nothing is computed."""


class _Key:
    def __init__(self, *_args: object, **_kwargs: object) -> None:
        raise NotImplementedError(
            "this environment holds zenmesh's placeholder for coincurve. Install the real one to use secp256k1 keys."
        )


PrivateKey = PublicKey = _Key
