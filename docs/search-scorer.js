// Ranks the results of the site's search. Sphinx includes this file because of `html_search_scorer` in conf.py.
{
  // Most readers look for a task, so these pages come after all others, however often they use the word.
  const BACKGROUND = /^(appendix\/|design\/|parts\/(appendix|internals)$|architecture$|contributing$|changelog$)/;
  const BACKGROUND_PENALTY = 1000;
  // The guide wins against a page of the reference that matches equally well, but not against a better match.
  const GUIDE_BONUS = 1;
  // These subjects are taught nowhere else, so such a page keeps its place if its title has all words of the query.
  const OWN_SUBJECT = /^appendix\/guide\//;

  const stemsOf = text => splitQuery(text.toLowerCase()).map(word => new Stemmer().stemWord(word));

  function isAskedFor(title) {
    const stems = stemsOf(title);
    return stemsOf(new URLSearchParams(location.search).get("q") ?? "").every(stem => stems.includes(stem));
  }

  Scorer.score = ([page, title, anchor, , score]) => {
    // A result with an anchor is a section or a name within the page, and has a title of its own.
    if (OWN_SUBJECT.test(page) && !anchor && isAskedFor(title)) return score + GUIDE_BONUS;
    if (BACKGROUND.test(page)) return score - BACKGROUND_PENALTY;
    return page.startsWith("guide/") ? score + GUIDE_BONUS : score;
  };
}
