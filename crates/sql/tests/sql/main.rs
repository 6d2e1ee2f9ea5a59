//! Runs the same scenarios against real servers of PostgreSQL and MariaDB.
//! Scenarios share a server, whose start takes seconds.

mod changes;
mod database;
mod hostile;
mod new;
mod outcomes;
mod queries;
mod sockets;

use database::Database;

async fn reads_and_writes(db: Database) {
    queries::types_become_json_and_can_be_written_back(&db).await;
    queries::parameters_are_values(&db).await;
    queries::parameter_of_another_type_finds_no_row(&db).await;
    queries::query_changes_nothing(&db).await;
    queries::large_results_are_rejected(&db).await;
    queries::null_is_the_default_only_where_that_does_no_harm(&db).await;
    changes::execute_is_one_transaction(&db).await;
    changes::write_keeps_other_columns_and_rows(&db).await;
    changes::write_keeps_the_row_with_the_higher_version(&db).await;
    changes::list_is_stored_as_text_but_not_compared_with_one(&db).await;
    changes::zero_is_a_key_like_any_other(&db).await;
    changes::offset_becomes_utc_in_a_column_without_a_zone(&db).await;
    changes::write_takes_pages_of_text_in_few_round_trips(&db).await;
    sockets::login_and_missing_tls_are_explained(&db).await;
    if db.pick(false, true) {
        queries::backslash_escapes_whatever_the_mode_of_mariadb(&db).await;
    } else {
        changes::postgres_stores_the_written_day_in_a_date_column(&db).await;
    }
}

async fn returns_each_new_row_once(db: Database) {
    new::pages_continue_at_exact_places(&db).await;
    new::unsafe_orders_are_rejected(&db).await;
    new::texts_and_decimals_are_exact_places(&db).await;
    new::from_now_stores_a_place_and_lag_holds_rows_back(&db).await;
    new::long_transactions_lose_no_row(&db).await;
}

async fn reports_outcomes(db: Database) {
    outcomes::idempotency_table_makes_cut_commits_exact(&db).await;
    outcomes::step_that_has_committed_does_not_run_with_other_input(&db).await;
    outcomes::cut_commits_are_unknown_without_protection(&db).await;
    outcomes::deadlock_is_retried(&db).await;
    outcomes::table_that_cannot_be_created_is_explained(&db).await;
}

async fn keeps_sockets_clean(db: Database) {
    sockets::certificates_are_verified(&db).await;
    sockets::session_state_does_not_reach_the_next_step(&db).await;
    sockets::stale_socket_costs_no_attempt(&db).await;
    sockets::change_leaves_a_read_only_server(&db).await;
    sockets::abandoned_statements_are_cancelled(&db).await;
}

#[tokio::test]
async fn postgres_reads_and_writes() {
    reads_and_writes(Database::postgres(false).await).await;
}

#[tokio::test]
async fn mariadb_reads_and_writes() {
    reads_and_writes(Database::mariadb(false).await).await;
}

#[tokio::test]
async fn postgres_change_is_durable_whatever_its_role_says() {
    changes::postgres_commits_to_its_disk(&Database::postgres(false).await).await;
}

#[tokio::test]
async fn mariadb_results_are_whole_and_exact() {
    let db = Database::mariadb(false).await;
    queries::mariadb_cuts_nothing_silently(&db).await;
    queries::mariadb_is_exact_with_the_documented_forms(&db).await;
}

#[tokio::test]
async fn postgres_returns_each_new_row_once() {
    returns_each_new_row_once(Database::postgres(false).await).await;
}

#[tokio::test]
async fn mariadb_returns_each_new_row_once() {
    returns_each_new_row_once(Database::mariadb(false).await).await;
}

#[tokio::test]
async fn mariadb_place_denotes_its_own_row() {
    let db = Database::mariadb(false).await;
    new::mariadb_reads_zero_dates_once(&db).await;
    new::mariadb_rejects_a_place_that_differs_from_its_row(&db).await;
}

#[tokio::test]
async fn postgres_reports_outcomes() {
    reports_outcomes(Database::postgres(false).await).await;
}

#[tokio::test]
async fn mariadb_reports_outcomes() {
    reports_outcomes(Database::mariadb(false).await).await;
}

#[tokio::test]
async fn mariadb_commits_whatever_its_completion_type() {
    let db = Database::mariadb(false).await;
    outcomes::completion_type_of_mariadb_does_not_end_the_session(&db).await;
}

#[tokio::test]
async fn postgres_keeps_tls_sockets_clean() {
    keeps_sockets_clean(Database::postgres(true).await).await;
}

#[tokio::test]
async fn mariadb_keeps_tls_sockets_clean() {
    keeps_sockets_clean(Database::mariadb(true).await).await;
}
