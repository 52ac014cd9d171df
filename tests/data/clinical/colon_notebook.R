# Writes colon_notebook.json: the results of examples/colon/colon.ipynb on the pooled rows. Run it in this folder.
library(survival)

trial <- with(read.csv("colon.csv"), data.frame(
  site, age, nodes, days = time, status, arm = factor(rx, c("Obs", "Lev", "Lev+5FU")), sex = factor(sex, 0:1, c("F", "M")),
  obstruction = factor(obstruct, 0:1, c("no", "yes")), adherence = factor(adhere, 0:1, c("no", "yes"))))
modifiers <- c("sex", "age", "obstruction", "adherence")

cox <- function(terms) {
  formula <- as.formula(paste("Surv(days, status) ~", terms, "+ strata(site)"))
  fit <- coxph(formula, trial, control = coxph.control(eps = 1e-12, toler.chol = 1e-14), model = TRUE)
  at <- grep(":", names(coef(fit)))
  wald <- if (length(at)) drop(coef(fit)[at] %*% solve(vcov(fit)[at, at], coef(fit)[at])) else NA
  hazards <- cox.zph(fit, transform = "log")$table
  list(rows = fit$n, terms = names(coef(fit)), coef = unname(coef(fit)), covariance = unname(vcov(fit)),
       interaction_p = pchisq(wald, length(at), lower.tail = FALSE), hazards_p = unname(hazards[, "p"]))
}
models <- lapply(c(crude = "arm", adjusted = "arm + sex + I(age / 10) + obstruction + adherence + log1p(nodes)",
                   setNames(paste("arm *", modifiers), paste0("arm-by-", modifiers))), cox)

arms <- lapply(split(trial, trial$arm), function(arm) {
  curve <- survfit(Surv(days, status) ~ 1, arm)
  list(rows = nrow(arm), time = curve$time[curve$n.event > 0], survival = curve$surv[curve$n.event > 0],
       numeric = lapply(arm[c("age", "nodes")], function(x) list(mean = mean(x, na.rm = TRUE), sd = sd(x, na.rm = TRUE),
                                                                 median = median(x, na.rm = TRUE))),
       levels = lapply(arm[c("sex", "obstruction", "adherence")], function(x) as.vector(table(x))))
})
differences <- sapply(trial[c(modifiers, "nodes")], function(x) {  # standardised, and averaged over the pairs of arms
  means <- tapply(as.numeric(x) - is.factor(x), trial$arm, mean, na.rm = TRUE)
  variances <- if (is.factor(x)) means * (1 - means) else tapply(x, trial$arm, var, na.rm = TRUE)
  mean(combn(3, 2, function(pair) abs(diff(means[pair])) / sqrt(mean(variances[pair]))))
})
log_rank <- survdiff(Surv(days, status) ~ arm + strata(site), trial)$chisq

jsonlite::write_json(list(models = models, arms = arms, differences = as.list(differences), log_rank = log_rank),
                     "colon_notebook.json", auto_unbox = TRUE, digits = 12, na = "null")
