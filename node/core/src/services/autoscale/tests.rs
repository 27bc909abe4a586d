//! Unit tests of the scaler, the meter and the forecast.

mod forecasts;
mod meters;
mod scaling;
