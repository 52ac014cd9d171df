# Writes rows.csv and references.json: synthetic rows, and lm() on randomly generated formulas.
# Run `Rscript references.R` in this folder. Made with R 4.2; needs jsonlite and Hmisc.
set.seed(1)
n <- 400
rows <- data.frame(
  site = rep(1:4, length.out = n),
  a = sample(c("p", "q"), n, TRUE), b = sample(c("I", "II", "III"), n, TRUE), c = sample(c("u", "v"), n, TRUE),
  x = round(rnorm(n, 60, 10), 1), z = round(rlnorm(n, 1, 0.6), 2), year = sample(1995:2015, n, TRUE)
)
rows$y <- round(0.05 * rows$x + (rows$a == "q") * log(rows$z) + rows$site + rnorm(n), 3)
write.csv(rows, "rows.csv", row.names = FALSE, quote = FALSE)

per <- function(x, unit) x / unit
power <- function(x, exponent) x^exponent
level <- function(x, value) as.numeric(x == value)
reference <- function(x, value) relevel(factor(x), value)
cut <- function(x, ...) base::cut(x, c(-Inf, ..., Inf))
spline <- function(x, ...) unname(Hmisc::rcspline.eval(x, knots = c(...), inclx = TRUE))

spellings <- list(
  c("a", "a", 'reference(a, "q")'), c("b", "b", 'reference(b, "II")', 'level(b, "III")'), "c",
  c("x", "per(x, 10)", "spline(x, 45, 55, 65, 75)", "cut(x, 60)", "power(x, 2)"),
  c("z", "log(z)", "log1p(z)", "power(z, -0.5)", "cut(z, 2, 3.5)"), "year"
)
expression <- function(atoms, depth) {
  if (depth == 0) return(sample(atoms, 1))
  sides <- replicate(2, expression(atoms, sample(0:(depth - 1), 1, prob = 1:depth)))
  operator <- sample(c(" + ", " * ", ":", " - "), 1, prob = c(6, 4, 2, 1))
  text <- paste(sides, collapse = operator)
  if (runif(1) < 0.3) paste0("(", text, ")") else text
}
fitted <- function(text) {
  formula <- as.formula(paste("y ~", text))
  order <- attr(terms(formula), "order")
  if (!length(order) || max(order) > 3) return(NULL)
  fit <- lm(formula, rows)
  if (anyNA(coef(fit))) return(list(formula = text, is_redundant = TRUE))
  list(formula = text, is_redundant = FALSE, terms = attr(fit$terms, "term.labels"), assign = fit$assign[-1],
       estimates = unname(coef(fit)), errors = unname(sqrt(diag(vcov(fit)))))
}
texts <- replicate(260, expression(sapply(sample(spellings, 4), function(s) s[sample(length(s), 1)]), sample(1:3, 1)))
chosen <- c("a + a:x", "a + a:b", "a:x", "x + a:x", "a:b", "a * b * c", "a * x * year", "a * b - a:b", "x:z",
            "a + a:b + b:c", "year * x + power(year, 2)", 'reference(b, "III") * spline(x, 45, 55, 65, 75) + log(z)')
cases <- Filter(Negate(is.null), lapply(unique(c(chosen, texts)), fitted))
lines <- sapply(cases, jsonlite::toJSON, digits = I(10), auto_unbox = TRUE)
writeLines(c("[", paste(lines, collapse = ",\n"), "]"), "references.json")
