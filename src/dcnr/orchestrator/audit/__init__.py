"""Audits: detect wrong results by recomputing a sample of the work on other PNodes, and act on a difference.

- An *interval* is the steps between two restore points. Its hosts sign a *receipt* for each step. When these are stored, a random *draw*
  picks who is audited. An interval is *settled* when no audit needs its tensors any more.
- An *audit* covers one host's stage in one interval: *auditors* recompute it, one after another, until its *result* is known.
- A *recomputation* is one auditor's work for an audit. It ends with an *outcome*.

One rule convicts a liar: :func:`dcnr.community.trust.verdict.decided`. Three kinds of audit apply it:

- :mod:`.pipeline`, to a stage's steps. ``intervals`` collects receipts, ``audits`` audits one interval after another,
  and ``verdicts`` asks :mod:`.auditors` until there is a result. :mod:`.findings` draws the consequences.
- :mod:`.data_parallel`, to gradient sums, in ``step_audit``.
- :mod:`.responses`, to inference responses, in ``audits``.
"""
