// Ranks the results of the site's search. Sphinx includes this file because of `html_search_scorer` in conf.py.
{
  // Most readers look for a task, so these pages come after all others, however often they use the word.
  const BACKGROUND = /^(appendix\/|design\/|parts\/(appendix|internals)$|architecture$|contributing$|changelog$)/;
  const BACKGROUND_PENALTY = 1000;
  // The guide wins against a page of the reference that matches equally well, but not against a better match.
  const GUIDE_BONUS = 1;

  Scorer.score = ([page, , , , score]) => {
    if (BACKGROUND.test(page)) return score - BACKGROUND_PENALTY;
    return page.startsWith("guide/") ? score + GUIDE_BONUS : score;
  };
}
