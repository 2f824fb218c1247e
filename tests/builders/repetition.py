"""Finds the sentences and commands that a screen shows more than once."""

import re
from collections import Counter

MINIMUM_SENTENCE_WORDS = 5
"""Shorter texts, such as a member's state, are labels. A table may repeat them."""

_COMMAND = re.compile(r"(?:etcd-dr|etcdctl|etcdutl|kubectl|kubeadm|talosctl|crictl|journalctl|systemctl|helm|ssh) \S.*")
_CLAUSE_END = re.compile(r"[.:;](?:\s|$)|[()]|\s{2,}|\t")


def repeated_statements(screen):
    """Return each command or clause that appears more than once in the text of a terminal or a page.

    Sentences are split into clauses, so that a different prefix, such as a severity or a member's name, does not hide a
    repetition. A sentence must be on one line, so capture terminal output without wrapping.
    """
    counts = Counter()
    for line in screen.splitlines():
        text = line.strip().removeprefix("$ ")
        if _COMMAND.fullmatch(text) and not text.endswith((".", ":")):
            counts[text] += 1
            continue
        clauses = (clause.strip().lower() for clause in _CLAUSE_END.split(text))
        counts.update(clause for clause in clauses if len(clause.split()) >= MINIMUM_SENTENCE_WORDS)
    return [text for text, count in counts.items() if count > 1]
