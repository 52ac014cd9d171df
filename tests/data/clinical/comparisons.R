# Writes arms.csv, and R's comparisons of groups and sites to comparisons.json: Rscript comparisons.R [TABLEONE]
# TABLEONE is a folder with the sources of the package tableone, for systems that do not have it installed.
suppressMessages({library(survival); library(metafor); library(jsonlite)})
set.seed(43)

if (length(folder <- commandArgs(TRUE))) {
  sys.source(file.path(folder, "R", "modules-smd.R"), tableone <- new.env())
} else tableone <- asNamespace("tableone")

rows <- 1200
arms <- data.frame(
  site = sample(5, rows, TRUE), arm = sample(LETTERS[1:6], rows, TRUE, prob = 3:8),
  stage = sample(c("I", "II", "III"), rows, TRUE), marker = round(rlnorm(rows, 2, 1.2), 2),
  dose = round(pmax(0, rnorm(rows)), 3), score = 10 * rbinom(rows, 5, 0.6)
)
arms$marker[sample(rows, 100)] <- NA
death <- rexp(rows, exp(match(arms$arm, LETTERS) / 8 + arms$site / 4) / 60)
censoring <- runif(rows, 20, 80)
arms <- cbind(arms, time = ceiling(pmin(death, censoring)), status = as.integer(death < censoring))
write.csv(arms, "arms.csv", row.names = FALSE, quote = FALSE, na = "")

table_one <- function(name, by, numbers, categories, time = "time", status = "status") {
  table <- read.csv(paste0(name, ".csv"), na.strings = "")
  group <- factor(table[[by]])
  outcome <- Surv(table[[time]], table[[status]])
  summary <- function(x) c(mean(x, na.rm = TRUE), sd(x, na.rm = TRUE), quantile(x, 1:3 / 4, na.rm = TRUE, names = FALSE))
  medians <- quantile(survfit(outcome ~ group, conf.type = "log-log"), 0.5)
  list(
    by = by, time = time, status = status,
    numbers = lapply(table[numbers], function(x) c(list(overall = summary(x)), lapply(split(x, group), summary))),
    categories = lapply(table[categories], function(x) lapply(split(factor(x), group), tabulate)),
    differences = c(
      lapply(table[numbers], function(x) mean(tableone$StdDiff(x, group))),
      lapply(table[categories], function(x) mean(tableone$StdDiffMulti(factor(x), group)))
    ),
    log_rank = survdiff(outcome ~ group + strata(table$site))$chisq,
    medians = setNames(asplit(unname(cbind(medians$quantile, medians$lower, medians$upper)), 1), levels(group))
  )
}

compared <- function(table, by, fit, term) {
  fits <- sapply(split(table, table[[by]]), function(own) {
    model <- fit(own)
    c(coef(model)[[term]], sqrt(vcov(model)[term, term]))
  })
  meta <- rma(fits[1, ], sei = fits[2, ], method = "DL")
  list(coef = unname(fits[1, ]), se = unname(fits[2, ]), heterogeneity = list(
    q = meta$QE, p = meta$QEp, i_squared = meta$I2 / 100, tau_squared = meta$tau2, coef = meta$beta[1], se = meta$se
  ))
}
colon <- read.csv("colon.csv", na.strings = "")
colon$rx <- relevel(factor(colon$rx), "Obs")
control <- coxph.control(eps = 1e-12, toler.chol = 1e-13)
cox <- function(own) coxph(Surv(time, status) ~ rx + age + strata(site), own, control = control)
logistic <- function(own) glm(status ~ rx + age, binomial, own, control = glm.control(1e-14))

write_json(list(
  tables = list(
    colon = table_one("colon", "rx", c("age", "nodes"), c("sex", "obstruct", "perfor", "differ")),
    arms = table_one("arms", "arm", c("marker", "dose", "score"), "stage"),
    rotterdam = table_one("rotterdam", "hormon", c("age", "nodes", "pgr"), "meno", "dtime", "death")
  ),
  sites = list(
    cox = compared(colon, "site", cox, "rxLev"),
    logistic = compared(colon, "site", logistic, "rxLev"),
    linear = compared(colon, "site", function(own) lm(time ~ rx + age, own), "rxLev")
  ),
  subgroups = compared(colon, "sex", cox, "rxLev")
), "comparisons.json", digits = 12, auto_unbox = TRUE, na = "null")
