"""Count records and bytes by key prefix while the `key` bucket is being checked.

The largest prefixes are selected in advance from a size-weighted sample of records. Every record is then counted under
its longest matching prefix. The counts are exact, because the sample determines only which prefixes are reported.

The cost per record is one binary search and one 64-bit integer, regardless of the number of namespaces. The caller
keeps these integers until it has identified the superseded records.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

import numpy as np

from etcd_dr.boltdb.arrays import Flags, Ints, Words
from etcd_dr.boltdb.keyspace import Keyspace, RecordBatch
from etcd_dr.boltdb.keyvalue import UserKeys
from etcd_dr.boltdb.tree import PageSpans, UnevenTree
from etcd_dr.domain.usage import UsageCounts, longest_matching_prefix, select_prefixes_to_count

_SAMPLED_LEAVES = 2048
_SAMPLED_KEYS = 4096
_MAX_PREFIX_BYTES = 192
"""The maximum length of a key prefix. It allows for a cluster prefix, API group, resource and namespace."""
_PREFIX_BITS = 16
_GOLDEN_RATIO = 0.6180339887498949


class PrefixCounter:
    """Counts usage by key prefix. Call `encode` for all records, then pass the results to `summarize`."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._prefixes = sorted(select_prefixes_to_count(_sample_folders(keyspace)))
        index_by_prefix = {prefix: index for index, prefix in enumerate(self._prefixes)}
        self._lengths = np.array([len(prefix) for prefix in self._prefixes])
        self._parents = np.array(
            [index_by_prefix[longest_matching_prefix(index_by_prefix, prefix[:-1])] for prefix in self._prefixes]
        )
        # The keys under "a/" sort between "a/" and "a0", because "0" follows "/" in ASCII. The first prefix is empty.
        bounds = sorted({b"", *self._prefixes, *(prefix[:-1] + b"0" for prefix in self._prefixes[1:])})
        self._bounds = np.array(bounds, dtype=np.bytes_)
        self._prefix_by_bound = np.array(
            [index_by_prefix[longest_matching_prefix(index_by_prefix, bound)] for bound in bounds]
        )

    def encode(self, records: RecordBatch, keys: UserKeys) -> Words:
        heads = records.image.gather(keys.start, self._bounds.itemsize).view(self._bounds.dtype).reshape(-1)
        prefix_index = self._prefix_by_bound[np.searchsorted(self._bounds, heads, side="right") - 1]
        # A short key can match a longer prefix by accident, through the bytes that follow the key.
        while (is_short := self._lengths[prefix_index] > keys.size).any():
            prefix_index[is_short] = self._parents[prefix_index[is_short]]
        sizes = records.elements.end - records.elements.start
        words: Words = (sizes << _PREFIX_BITS | prefix_index).astype(np.uint64)
        return words

    def summarize(self, chunks: Iterable[tuple[Words, Flags]]) -> dict[bytes, UsageCounts]:
        """Return the record and byte counts for each key prefix in use.

        Each item in `chunks` pairs the output of `encode` with a mask that marks old revisions.
        """
        sums = np.zeros((2, 2 * len(self._prefixes)), dtype=np.int64)
        for words, is_old in chunks:
            column = 2 * words.astype(np.uint16).astype(np.int64) + is_old
            sizes = words.view(np.int64) >> _PREFIX_BITS
            sums[0] += np.bincount(column, minlength=sums.shape[1])
            sums[1] += np.bincount(column, sizes, minlength=sums.shape[1]).astype(np.int64)
        rows = zip(self._prefixes, sums.T.reshape(-1, 4).tolist(), strict=True)
        return {prefix: (keys, size, old, old_size) for prefix, (keys, size, old, old_size) in rows if keys or old}


def _sample_folders(keyspace: Keyspace) -> Counter[bytes]:
    """Estimate the number of bytes in each folder from a sample of records.

    A folder is the part of a key up to its last slash.
    """
    folders: Counter[bytes] = Counter()
    with suppress(UnevenTree):  # The main check hits the same exception and restarts.
        spans, leaf_weights = _sample_leaves(keyspace)
        for first, records in keyspace.read_spans(spans):
            keys = keyspace.user_keys(records)
            owner = records.elements.page_index
            sizes = (records.elements.end - records.elements.start) * leaf_weights[first + owner]
            rows, weights = _weighted_sample(sizes // records.spans.span[owner], _SAMPLED_KEYS)
            ends = keys.start[rows] + np.minimum(keys.size[rows], _MAX_PREFIX_BYTES)
            for start, end, weight in zip(keys.start[rows].tolist(), ends.tolist(), weights.tolist(), strict=True):
                key = bytes(records.image.view[start:end])
                folders[key[: key.rfind(b"/", 1) + 1]] += weight
    return folders


def _sample_leaves(keyspace: Keyspace) -> tuple[PageSpans, Ints]:
    """Return a sample of leaf pages and their weights in bytes."""
    empty = np.zeros(0, dtype=np.int64)
    parts = [PageSpans(empty, empty, empty, empty)]
    weights = [empty]
    for chunk in range(keyspace.chunk_count):
        spans = keyspace.leaf_sizes(chunk)
        sampled, sample_weights = _weighted_sample(spans.span, max(8, 16 * _SAMPLED_LEAVES // keyspace.chunk_count))
        parts.append(spans.take(sampled))
        weights.append(sample_weights)
    sampled, sample_weights = _weighted_sample(np.concatenate(weights), _SAMPLED_LEAVES)
    spans, valid = keyspace.validate_spans(PageSpans.concatenate(parts).take(sampled))
    return spans, sample_weights[valid]


def _weighted_sample(weights: Ints, max_count: int) -> tuple[Ints, Ints]:
    """Sample up to `max_count` indexes by weight. Return the indexes and their adjusted weights."""
    if len(weights) <= max_count:
        return np.arange(len(weights)), weights
    ends = np.cumsum(weights)
    # Even steps could coincide with the pattern of a client that writes to its namespaces in rotation.
    positions = np.arange(max_count) * _GOLDEN_RATIO % 1 * ends[-1]
    index, hits = np.unique(np.searchsorted(ends, positions), return_counts=True)
    return index, hits * (ends[-1] // max_count)
