# Writes pbc.csv and pima.csv, and the results of mice on their pooled rows to imputation.json: Rscript imputation.R
suppressMessages({library(survival); library(mice); library(jsonlite)})
set.seed(43)

saved <- function(name, table) {
  path <- paste0(name, ".csv")
  table <- cbind(site = sample(rep_len(1:3, nrow(table))), table)
  write.csv(table, path, row.names = FALSE, quote = FALSE, na = "")
  transform(read.csv(path, na.strings = "", stringsAsFactors = TRUE), site = factor(site))
}
pooled <- function(table, fit, unused = character()) {
  predictors <- make.predictorMatrix(table)
  predictors[, unused] <- 0
  imputed <- mice(table, m = 200, method = "norm", predictorMatrix = predictors, maxit = 10, printFlag = FALSE)
  rows <- pool(as.mira(lapply(complete(imputed, "all"), fit)))$pooled
  has_sites <- any(grepl("^site", rows$term))
  rows <- rows[!grepl("^site", rows$term) & !(has_sites & rows$term == "(Intercept)"), ]
  rows <- rows[order(rows$term == "(Intercept)"), ]
  with(rows, list(
    terms = as.character(term), coef = estimate, se = sqrt(t), between = b, df = df, fmi = fmi,
    complete_df = dfcom[1], imputations = m[1]
  ))
}

liver <- with(pbc, data.frame(time, death = as.integer(status == 2), age = round(age, 1), bili, albumin, chol, copper, ast))
liver <- transform(saved("pbc", liver), bili = log(bili), chol = log(chol), copper = log(copper), ast = log(ast))
liver$hazard <- unsplit(lapply(split(liver, liver$site), function(own) {
  curve <- survfit(Surv(time, death) ~ 1, own, ctype = 1)
  curve$cumhaz[match(own$time, curve$time)]
}), liver$site)
pima <- subset(saved("pima", MASS::Pima.tr2), !is.na(bmi))

results <- list(
  cox = pooled(liver, function(one) {
    coxph(Surv(time, death) ~ age + bili + albumin + chol + copper + ast + strata(site), one)
  }, "time"),
  logistic = pooled(pima, function(one) glm(type ~ glu + bp + skin + bmi + age + site, binomial, one), c("npreg", "ped")),
  linear = pooled(pima, function(one) lm(bmi ~ skin + bp + type, one), c("site", "npreg", "glu", "ped", "age")),
  poisson = pooled(pima, function(one) glm(npreg ~ skin + bp + age, poisson, one), c("site", "glu", "bmi", "ped", "type"))
)
write_json(results, "imputation.json", digits = 10, auto_unbox = TRUE, pretty = TRUE)
