# Prints R's results for the untidy tables in the given CSV files as JSON. `python -m benchmarks.untidy` runs it.
suppressMessages({library(survival); library(mice); library(sandwich); library(lme4); library(jsonlite)})

exact <- glm.control(epsilon = 1e-13, maxit = 100)
slopes <- function(fit, covariance = vcov(fit), values = coef(fit)) {
  kept <- !grepl("^site|^interval|Intercept", names(values))
  list(coef = I(unname(values[kept])), se = I(unname(sqrt(diag(as.matrix(covariance)))[kept])))
}
cox <- function(...) {
  call <- match.call()
  call[[1]] <- quote(coxph)
  call$control <- coxph.control(eps = 1e-11, iter.max = 50)
  eval(call, parent.frame())
}
imputed <- function(table, fit, sweeps, unused = character()) {
  predictors <- make.predictorMatrix(table)
  predictors[, unused] <- 0
  sets <- mice(table, m = 100, method = "norm", predictorMatrix = predictors, maxit = sweeps, printFlag = FALSE, seed = 1)
  rows <- pool(as.mira(lapply(complete(sets, "all"), fit)))$pooled
  slopes(NULL, diag(rows$t), setNames(rows$estimate, rows$term))
}
difference <- function(x, treated, weights) {
  spread <- if (is.logical(x)) function(own) mean(own) * (1 - mean(own)) else var
  gap <- weighted.mean(x[treated], weights[treated]) - weighted.mean(x[!treated], weights[!treated])
  gap / sqrt((spread(x[treated]) + spread(x[!treated])) / 2)
}
described <- function(rows) {
  curve <- survfit(Surv(months, died) ~ 1, rows, conf.type = "log-log")
  numbers <- lapply(rows[c("age", "load", "assay", "titre", "marker", "visits")], function(x) {
    unname(c(mean(x, na.rm = TRUE), sd(x, na.rm = TRUE), quantile(x, 1:3 / 4, na.rm = TRUE)))
  })
  list(
    numbers = numbers, levels = lapply(rows[c("stage", "regimen", "ward")], function(x) as.vector(table(x))),
    times = curve$time[curve$n.event > 0], survival = round(curve$surv[curve$n.event > 0], 4),
    median = unname(quantile(curve, 0.5)$quantile)
  )
}

results <- function(path) {
  d <- transform(read.csv(path, na.strings = "", stringsAsFactors = TRUE), site = factor(site))
  d$id <- seq_len(nrow(d))
  d$unit_weight <- d$weight / mean(d$weight)
  d$hazard <- unsplit(lapply(split(d, d$site), function(own) nelsonaalen(own, months, died)), d$site)
  treated <- d$arm == "drug"
  score <- fitted(glm(treated ~ age + smoker, binomial, d, control = exact))
  d$iptw <- ifelse(treated, 1 / score, 1 / (1 - score))
  pieces <- survSplit(Surv(months, died) ~ ., d, cut = median(d$months[d$died == 1]), episode = "interval")
  piecewise <- glm(died ~ arm + factor(interval) + offset(log(months - tstart)), quasipoisson, pieces, weights = iptw, control = exact)
  names(piecewise$coefficients)[3] <- "interval"
  plain <- cox(Surv(months, died) ~ arm + age + stage + assay + strata(site), d)
  linear <- lm(score ~ age + arm + site, d, weights = weight)
  logistic <- glm(ill ~ age + smoker, quasibinomial, d, weights = unit_weight, control = exact)
  counts <- glm(visits ~ age + stage + ward + site + offset(log(months)), poisson, d, control = exact)
  mixed <- lmer(visits ~ age + arm + (1 | clinic), transform(d, clinic = paste(site, id %% 3)))
  ranks <- wilcox.test(d$titre[d$ill == 1 & duplicated(d$site)], d$titre[d$ill == 0 & duplicated(d$site)])
  list(
    fits = list(
      linear = slopes(lm(score ~ arm + load + log(titre) + stage + marker + ward + site, d)),
      logistic = slopes(glm(ill ~ arm * age + smoker + titre + stage + site, binomial, d, control = exact)),
      poisson = slopes(counts, sandwich(counts)),
      cox = slopes(plain),
      age_scale = slopes(cox(Surv(entry_age, exit_age, died) ~ arm + setting + strata(site), d)),
      weighted_linear = slopes(linear),
      weighted_logistic = slopes(logistic, sandwich(logistic)),
      weighted_cox = slopes(cox(Surv(months, died) ~ arm + age + strata(site), d, weights = unit_weight, robust = TRUE)),
      propensity = slopes(piecewise, vcovCL(piecewise, pieces$id, type = "HC0", cadjust = FALSE))
    ),
    mixed = slopes(mixed, values = fixef(mixed)),
    imputed = list(
      one_column = imputed(d[c("score", "setting", "marker")], function(one) lm(score ~ setting + marker, one), 1),
      survival = imputed(d[c("months", "died", "hazard", "age", "albumin", "site")], function(one) {
        coxph(Surv(months, died) ~ age + albumin + strata(site), one)
      }, 1, "months"),
      two_columns = imputed(d[c("score", "setting", "marker", "albumin", "age", "site")], function(one) {
        lm(score ~ setting + marker + albumin + age + site, one)
      }, 5)
    ),
    residual_sd = sigma(linear),
    hazards_tests = unname(cox.zph(plain, transform = "log")$table[, "chisq"]),
    balance = lapply(list(d$age, d$smoker == "no", d$smoker == "yes"), function(x) {
      c(difference(x, treated, rep(1, nrow(d))), difference(x, treated, d$iptw))
    }),
    groups = lapply(c(list(all = d), split(d, d$arm)), described),
    log_rank = survdiff(Surv(months, died) ~ arm + strata(site), d)$chisq,
    auc = unname(ranks$statistic) / prod(table(d$ill[duplicated(d$site)]))
  )
}
cat(toJSON(lapply(commandArgs(TRUE), results), digits = I(12), auto_unbox = TRUE, na = "null"))
