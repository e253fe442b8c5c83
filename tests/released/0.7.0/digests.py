"""The digest of a user's model function that refers to objects of dsgd. digests.json holds those new in 0.7.0."""

import dsgd


def digest_of_user_code(offered):
    def model(shape, classes):
        return offered

    return dsgd.Run(model=model).describe()["model"]["sha256"][:16]
