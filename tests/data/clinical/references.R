# Writes this folder's tables, and R's results on their pooled rows to references.json: Rscript references.R
suppressMessages({library(survival); library(MASS); library(splines); library(sandwich); library(lme4); library(jsonlite)})
set.seed(43)

with_sites <- function(table, sites) cbind(site = sample(rep_len(seq_len(sites), nrow(table))), table)
saved <- function(name, table) {
  path <- paste0(name, ".csv")
  write.csv(table, path, row.names = FALSE, quote = FALSE, na = "")
  read.csv(path, na.strings = "")
}
results <- list()
keep <- function(name, estimates, covariance, ...) {
  shown <- !grepl("factor\\((site|interval)\\)", names(estimates))
  if (any(!shown)) shown <- shown & names(estimates) != "(Intercept)"
  order <- which(shown)[order(names(estimates)[shown] == "(Intercept)")]
  results[[name]] <<- list(
    terms = I(names(estimates)[order]), coef = I(unname(estimates[order])),
    se = I(unname(sqrt(diag(as.matrix(covariance)))[order])), ...
  )
}
wald <- function(fit, pattern) {
  at <- grep(pattern, names(coef(fit)))
  drop(coef(fit)[at] %*% solve(vcov(fit)[at, at], coef(fit)[at]))
}
cox_control <- coxph.control(eps = 1e-12, toler.chol = 1e-13, iter.max = 50)
glm_control <- glm.control(epsilon = 1e-15, maxit = 30)
keep_cox <- function(name, fit, ...) {
  tests <- cox.zph(fit, transform = "log")$table
  keep(name, coef(fit), vcov(fit), log_likelihood = fit$loglik[2], concordance = concordance(fit)$concordance,
       hazards = as.list(tests[, "chisq"]), hazards_p = as.list(tests[, "p"]), ...)
}
# glm reports the working weights of its last but one iteration, so it is restarted at its own solution.
converged <- function(fit) suppressWarnings(update(fit, start = coef(fit), control = glm_control))
by_person <- function(fit, id) vcovCL(fit, cluster = id, type = "HC0", cadjust = FALSE)
keep_mixed <- function(name, fit) keep(name, fixef(fit), vcov(fit), site_sd = attr(VarCorr(fit)$site, "stddev")[[1]], residual_sd = sigma(fit))
precise <- list(rhoend = 1e-11, maxfun = 1e5)
glmer_control <- glmerControl("bobyqa", optCtrl = precise, tolPwrss = 1e-13, check.conv.singular = "ignore")
lmer_control <- lmerControl("bobyqa", optCtrl = precise, check.conv.singular = "ignore")

columns <- c("id", "rx", "sex", "age", "obstruct", "perfor", "adhere", "nodes", "differ", "extent", "surg", "node4", "time", "status")
trial <- saved("colon", with_sites(colon[colon$etype == 2, columns], 4))
trial$rx <- factor(trial$rx, c("Obs", "Lev", "Lev+5FU"))
fit <- coxph(Surv(time, status) ~ rx * sex + ns(age, knots = c(55, 67), Boundary.knots = c(39, 77)) + log1p(nodes) + strata(site), trial, control = cox_control)
ages <- data.frame(rx = "Obs", sex = 0, age = c(60, 30, 45, 70, 85), nodes = 0)
basis <- predict(ns(trial$age, knots = c(55, 67), Boundary.knots = c(39, 77)), ages$age)
basis <- sweep(basis[-1, ], 2, basis[1, ]); at <- grep("^ns", names(coef(fit)))
keep_cox("colon formula", fit, joint = list(age = wald(fit, "^ns"), interaction = wald(fit, ":sex")),
         age_curve = list(reference = 60, at = ages$age[-1], coef = drop(basis %*% coef(fit)[at]),
                          se = sqrt(diag(basis %*% vcov(fit)[at, at] %*% t(basis)))))
keep_cox("colon", coxph(Surv(time, status) ~ rx + sex + age + obstruct + node4 + strata(site), trial, control = cox_control))
keep_cox("colon against Lev", coxph(Surv(time, status) ~ relevel(rx, "Lev") + sex + age + obstruct + node4 + strata(site), trial, control = cox_control))

infections <- saved("cgd", with(cgd, data.frame(site = as.integer(center), id, treat, age, tstart, tstop, status)))
keep_cox("cgd", coxph(Surv(tstart, tstop, status) ~ treat + age + strata(site), infections, cluster = id, control = cox_control))

breast <- saved("rotterdam", with_sites(rotterdam[c("hormon", "age", "meno", "nodes", "pgr", "dtime", "death")], 5))
treated <- fitted(converged(glm(hormon ~ age + meno + nodes + log1p(pgr) + factor(site), binomial, breast)))
breast$weight <- ifelse(breast$hormon == 1, 1 / treated, 1 / (1 - treated))
keep_cox("rotterdam propensity", coxph(Surv(dtime, death) ~ hormon + strata(site), breast, weights = weight, robust = TRUE, control = cox_control))
fit <- converged(glm(death ~ hormon + age + nodes + factor(site) + offset(log(dtime)), poisson, breast))
keep("rotterdam poisson", coef(fit), sandwich(fit))

seizures <- saved("epil", with(epil, data.frame(site = subject %% 3 + 1, id = subject, y, trt, base, age)))
fit <- converged(glm(y ~ trt + log(base) + log(age) + factor(site), poisson, seizures))
keep("epil", coef(fit), by_person(fit, seizures$id))

lungs <- saved("rhdnase", with(rhDNase[!duplicated(rhDNase$id), ], data.frame(site = inst, infected = as.integer(!is.na(ivstart)), trt, fev)))
# lme4 takes standard errors from finite differences, which need scaled columns.
fit <- glmer(infected ~ trt + I(fev / 25 - 2.4) + (1 | site), lungs, binomial, nAGQ = 15, control = glmer_control)
unscale <- rbind(c(1, 0, -2.4), c(0, 1, 0), c(0, 0, 1 / 25))
keep("rhdnase", setNames(drop(unscale %*% fixef(fit)), c("(Intercept)", "trt", "fev")), unscale %*% vcov(fit) %*% t(unscale), site_sd = getME(fit, "theta")[[1]])

pupils <- with(nlme::MathAchieve, data.frame(site = as.integer(School), score = MathAch, ses = SES, school_ses = MEANSES))
pupils <- saved("mathachieve", pupils[pupils$site %% 4 == 0, ])
keep_mixed("mathachieve", lmer(score ~ ses + school_ses + (1 | site), pupils, control = lmer_control))

keep_piecewise <- function(name, terms, table, cuts, covariance = vcov) {
  if (is.null(table$entry)) table$entry <- 0
  if (is.null(table$weight)) table$weight <- 1
  split <- survSplit(Surv(entry, time, status) ~ ., table, cut = cuts, episode = "interval")
  model <- as.formula(paste("status ~", terms, "+ factor(interval) + offset(log(time - entry))"))
  fit <- glm(model, poisson, split, weights = weight)
  fit <- suppressWarnings(glm(model, poisson, split, weights = weight, start = coef(fit), control = glm_control))
  keep(name, coef(fit), if (identical(covariance, vcov)) vcov(fit) else covariance(fit, split$id))
}
first <- with(rotterdam[rotterdam$nodes > 0, ], data.frame(cohort = "rotterdam", age, nodes, time = ifelse(recur == 1, rtime, dtime), status = pmax(recur, death)))
first <- transform(first, status = status * (time <= 2557), time = pmin(time, 2557))
second <- with_sites(with(gbsg, data.frame(cohort = "gbsg", age, nodes, time = rfstime, status)), 3)
cohorts <- saved("cohorts", rbind(with_sites(first, 3), transform(second, site = site + 3)))
keep_piecewise("cohorts", "cohort + age + log(nodes)", cohorts, 182.5 * 1:13)
fit <- coxph(Surv(time, status) ~ cohort + age + log(nodes), cohorts, control = cox_control)
keep("cohorts cox", coef(fit), vcov(fit))

# Generated rows for every combination of options: 12 sites, tied times, and two rows for each value of `id`.
rows <- 720
made <- data.frame(site = rep(1:12, times = 2 * c(8, 12, 15, 20, 25, 30, 30, 35, 40, 45, 45, 55)), id = rep(1:(rows / 2), each = 2))
made <- transform(made, x = round(rnorm(rows), 2), arm = sample(c("a", "b", "c"), rows, TRUE), stage = sample(c("early", "late"), rows, TRUE),
                  weight = round(runif(rows, 0.3, 3), 2), years = round(runif(rows, 0.5, 4), 2))
effect <- with(made, 0.5 * x - 0.4 * (arm == "b") + rnorm(12, sd = 0.7)[site] + rnorm(rows / 2, sd = 0.5)[id])
made <- transform(made, score = round(50 + 4 * effect + rnorm(rows, sd = 3 + abs(x)), 1), ill = rbinom(rows, 1, plogis(effect)),
                  visits = rpois(rows, years * exp(effect)), entry = sample(0:6, rows, TRUE), status = rbinom(rows, 1, 0.7),
                  flat = round(rnorm(rows), 2))
made$time <- made$entry + ceiling(pmin(rexp(rows, exp(effect) / 10), 30))
made$flat <- round(made$flat - ave(made$flat, made$site), 2)
made <- saved("generated", made)
for (kind in c("linear", "logistic", "poisson")) for (sites in c("own", "common")) for (extra in c("plain", "offset", "weights")) {
  outcome <- c(linear = "score", logistic = "ill", poisson = "visits")[[kind]]
  model <- as.formula(paste(outcome, "~ x + arm", if (sites == "own") "+ factor(site)", if (extra != "plain") "+ offset(log(years))"))
  made$used <- if (extra == "weights") made$weight else 1
  fit <- if (kind == "linear") lm(model, made, weights = used) else
    converged(suppressWarnings(glm(model, if (kind == "logistic") binomial else poisson, made, weights = used)))
  name <- paste(kind, sites, extra)
  keep(paste(name, "model"), coef(fit), vcov(fit))
  keep(paste(name, "robust"), coef(fit), sandwich(fit))
  keep(paste(name, "clustered"), coef(fit), by_person(fit, made$id))
}
for (extra in c("plain", "entry", "strata", "offset", "weights")) for (errors in c("model", "robust", "clustered")) {
  level <- match(extra, c("plain", "entry", "strata", "offset", "weights"))
  model <- as.formula(paste(if (level > 1) "Surv(entry, time, status)" else "Surv(time, status)", "~ x + arm +",
                            if (level > 2) "strata(site, stage)" else "strata(site)", if (level > 3) "+ offset(log(years))"))
  made$used <- if (level > 4) made$weight else 1
  made$group <- if (errors == "clustered") made$id else seq_len(rows)
  keep_cox(paste("cox", extra, errors), if (errors == "model") coxph(model, made, weights = used, robust = FALSE, control = cox_control) else
    coxph(model, made, weights = used, cluster = group, control = cox_control))
}
keep_piecewise("piecewise clustered", "x + arm + offset(log(years))", made, c(4, 8, 15), by_person)
keep_mixed("linear random", lmer(score ~ x + arm + offset(log(years)) + (1 | site), made, control = lmer_control))
keep_mixed("linear random flat", lmer(flat ~ x + arm + (1 | site), made, control = lmer_control))
keep_mixed("logistic random", glmer(ill ~ x + arm + (1 | site), made, binomial, nAGQ = 25, control = glmer_control))
keep_mixed("poisson random", glmer(visits ~ x + arm + offset(log(years)) + (1 | site), made, poisson, nAGQ = 25, control = glmer_control))

versions <- sapply(c("survival", "sandwich", "lme4"), function(name) as.character(packageVersion(name)))
entries <- sapply(c(list(versions = as.list(c(R = as.character(getRversion()), versions))), results), toJSON, auto_unbox = TRUE, digits = I(12))
writeLines(c("{", paste0('"', names(entries), '": ', entries, c(rep(",", length(entries) - 1), "")), "}"), "references.json")
