rules:
  unpinned-uses:
    config:
      policies:
        # GitHub's own actions are pinned by their tags. Any other action needs a commit hash.
        actions/*: ref-pin
        "*": hash-pin
