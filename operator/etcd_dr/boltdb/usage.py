"""Count the records of the bucket `key` and their bytes by key prefix, while they are checked.

- Only large prefixes get a row, so only those are counted. A sample that is drawn by bytes finds them beforehand; it
  decides which rows there are, and never a figure. Each record then counts in the longest prefix that it begins with.
- That takes one binary search for each record, and one word that the caller keeps until it is known whether the record
  is an old revision. Neither time nor memory depends on how many namespaces there are.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

import numpy as np

from etcd_dr.boltdb.keyspace import Keyspace, Records
from etcd_dr.boltdb.keyvalue import UserKeys
from etcd_dr.boltdb.tree import Flags, Ints, PageSpans, UnevenTree, Words
from etcd_dr.domain.usage import Figures, longest_among, worth_counting

_SAMPLED_LEAVES = 2048
_SAMPLED_KEYS = 4096
_MOST_BYTES = 192
"""Of a prefix: room for a cluster's prefix, a group, a resource and a namespace."""
_PREFIX_BITS = 16
_GOLDEN_RATIO = 0.6180339887498949


class PrefixCount:
    """Get the `words` of all records, then ask for their `figures`."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._prefixes = sorted(worth_counting(_sampled_folders(keyspace)))
        number = {prefix: index for index, prefix in enumerate(self._prefixes)}
        self._lengths = np.array([len(prefix) for prefix in self._prefixes])
        self._parents = np.array([number[longest_among(number, prefix[:-1])] for prefix in self._prefixes])
        # The keys of a prefix lie between it and the same with `0`, which follows the slash. The first one is empty.
        bounds = sorted({b"", *self._prefixes, *(prefix[:-1] + b"0" for prefix in self._prefixes[1:])})
        self._bounds = np.array(bounds, dtype=np.bytes_)
        self._from_bound = np.array([number[longest_among(number, bound)] for bound in bounds])

    def words(self, records: Records, keys: UserKeys) -> Words:
        """Return the size of each record and the number of its prefix, in one word."""
        heads = records.image.pieces(keys.start, self._bounds.itemsize).view(self._bounds.dtype).reshape(-1)
        found = self._from_bound[np.searchsorted(self._bounds, heads, side="right") - 1]
        while (is_short := self._lengths[found] > keys.size).any():  # what follows the key went on like the prefix
            found[is_short] = self._parents[found[is_short]]
        sizes = records.elements.end - records.elements.start
        words: Words = (sizes << _PREFIX_BITS | found).astype(np.uint64)
        return words

    def figures(self, chunks: Iterable[tuple[Words, Flags]]) -> dict[bytes, Figures]:
        """Return them for each prefix that has records, from the word of each record and whether it is an old revision."""
        sums = np.zeros((2, 2 * len(self._prefixes)), dtype=np.int64)
        for words, is_old in chunks:
            column = 2 * words.astype(np.uint16).astype(np.int64) + is_old
            sizes = words.view(np.int64) >> _PREFIX_BITS
            sums[0] += np.bincount(column, minlength=sums.shape[1])
            sums[1] += np.bincount(column, sizes, minlength=sums.shape[1]).astype(np.int64)
        rows = zip(self._prefixes, sums.T.reshape(-1, 4).tolist(), strict=True)
        return {prefix: (keys, size, old, old_size) for prefix, (keys, size, old, old_size) in rows if keys or old}


def _sampled_folders(keyspace: Keyspace) -> Counter[bytes]:
    """Return the keys of some records up to their last slash, each with about the bytes that it stands for."""
    folders: Counter[bytes] = Counter()
    with suppress(UnevenTree):  # the check meets it too, and begins again
        spans, leaf_weights = _sampled_leaves(keyspace)
        for first, records in keyspace.records_of(spans):
            keys = keyspace.user_keys(records)
            owner = records.elements.owner
            sizes = (records.elements.end - records.elements.start) * leaf_weights[first + owner]
            rows, weights = _drawn(sizes // records.spans.span[owner], _SAMPLED_KEYS)
            ends = keys.start[rows] + np.minimum(keys.size[rows], _MOST_BYTES)
            for start, end, weight in zip(keys.start[rows].tolist(), ends.tolist(), weights.tolist(), strict=True):
                key = bytes(records.image.view[start:end])
                folders[key[: key.rfind(b"/", 1) + 1]] += weight
    return folders


def _sampled_leaves(keyspace: Keyspace) -> tuple[PageSpans, Ints]:
    """Return some leaves, and the bytes that each stands for: a few of each chunk are drawn, and from these again."""
    nothing = np.zeros(0, dtype=np.int64)
    parts = [PageSpans(nothing, nothing, nothing, nothing)]
    weights = [nothing]
    for chunk in range(keyspace.chunk_count):
        spans = keyspace.sizes(chunk)
        drawn, stands_for = _drawn(spans.span, max(8, 16 * _SAMPLED_LEAVES // keyspace.chunk_count))
        parts.append(spans.take(drawn))
        weights.append(stands_for)
    drawn, stands_for = _drawn(np.concatenate(weights), _SAMPLED_LEAVES)
    spans, sound = keyspace.looked_at(PageSpans.joined(parts).take(drawn))
    return spans, stands_for[sound]


def _drawn(weights: Ints, most: int) -> tuple[Ints, Ints]:
    """Return some indexes, the heavy ones more likely, and the weight that each stands for; of few, all."""
    if len(weights) <= most:
        return np.arange(len(weights)), weights
    ends = np.cumsum(weights)
    # No even steps: they could keep pace with a writer that takes turns among its namespaces.
    places = np.arange(most) * _GOLDEN_RATIO % 1 * ends[-1]
    index, times = np.unique(np.searchsorted(ends, places), return_counts=True)
    return index, times * (ends[-1] // most)
