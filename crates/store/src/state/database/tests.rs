//! Tests of the database of one state.

use tidemill_rows::{Key, Mutation, Table, journal::journal_key, key};

use super::*;

const GROUP: PartitionId = PartitionId(1);
/// Two tables of [`Family::Others`], and one table of each other family.
const TABLES: [Table; 9] = [
    Table::Fence,
    Table::Execution,
    Table::Step,
    Table::Message,
    Table::Request,
    Table::Timer,
    Table::Lease,
    Table::ExecutionByFlow,
    Table::Journal,
];

fn rows() -> Vec<Mutation> {
    let mut rows = Vec::new();
    for table in TABLES {
        for number in 0..3 * MOVED_TOGETHER as u64 / 2 {
            let mut key = key::start(GROUP, table);
            key.put_u64(number);
            rows.push(Mutation::Put {
                key: key.freeze(),
                value: Bytes::copy_from_slice(&number.to_be_bytes()),
            });
        }
    }
    rows
}

fn open(
    path: PathBuf,
    create: bool,
    store: &StoreOptions,
    memory: &SharedMemory,
) -> Result<StateDatabase, StoreError> {
    let damage = Arc::new(Damage::new(&path));
    StateDatabase::open(GROUP, path, create, store, memory, &damage)
}

fn in_family(database: &StateDatabase, family: Family) -> usize {
    let family = database.family(family);
    let rows = database.db().iterator_cf(family, IteratorMode::Start);
    rows.inspect(|row| assert!(row.is_ok())).count()
}

#[test]
fn state_with_one_family_is_split_when_opened() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("state");
    let (store, rows) = (StoreOptions::default(), rows());
    let mut old = Options::default();
    old.create_if_missing(true);
    let database = DB::open(&old, &path).expect("database in the old layout");
    for row in &rows {
        if let Mutation::Put { key, value } = row {
            database.put(key, value).expect("put");
        }
    }
    drop(database);
    let memory = SharedMemory::new(&store).expect("memory");
    // When the state is opened the second time, all rows are already in their families.
    for _ in 0..2 {
        let database = open(path.clone(), false, &store, &memory);
        let database = database.expect("opened");
        for row in &rows {
            let Mutation::Put { key, value } = row else {
                unreachable!("all rows are puts")
            };
            assert_eq!(database.get(key), Ok(Some(value.clone())));
        }
        let each = rows.len() / TABLES.len();
        assert_eq!(in_family(&database, Family::Others), 2 * each);
        for family in Family::ALL.into_iter().filter(|family| family.ascends()) {
            assert_eq!(in_family(&database, family), each, "{family:?}");
        }
        assert_eq!(database.verify().expect("whole").rows, rows.len() as u64);
    }
}

#[test]
fn interrupted_move_between_families_continues_when_opened() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("state");
    let (store, rows) = (StoreOptions::default(), rows());
    let memory = SharedMemory::new(&store).expect("memory");
    // Simulates a crash during the move: all families exist, but some of their rows are still in `Others`.
    let database = open(path.clone(), true, &store, &memory);
    let database = database.expect("created");
    for (number, row) in rows.iter().enumerate() {
        let Mutation::Put { key, value } = row else {
            unreachable!("all rows are puts")
        };
        let family = if number % 3 == 0 {
            database.families().of(key)
        } else {
            Family::Others
        };
        let written =
            database
                .db()
                .put_cf_opt(database.family(family), key, value, &database.write);
        written.expect("put");
    }
    database.flush().expect("flushed");
    drop(database);
    let database = open(path, false, &store, &memory).expect("opened");
    let each = rows.len() / TABLES.len();
    for family in Family::ALL.into_iter().filter(|family| family.ascends()) {
        assert_eq!(in_family(&database, family), each, "{family:?}");
    }
    assert_eq!(in_family(&database, Family::Others), 2 * each);
}

#[test]
fn files_of_removed_journal_records_are_deleted_at_once() {
    let dir = tempfile::tempdir().expect("dir");
    let store = StoreOptions::default();
    let memory = SharedMemory::new(&store).expect("memory");
    let database = open(dir.path().to_owned(), true, &store, &memory).expect("opened");
    let journal = |seq: u64| journal_key(GROUP, seq);
    let family = database.family(Family::Journal);
    // Two files, with the records 1 to 1,000 and 1,001 to 2,000.
    for first in [1, 1_001] {
        let rows = (first..first + 1_000).map(|seq| Mutation::Put {
            key: journal(seq),
            value: Bytes::from(vec![seq as u8; 100]),
        });
        let rows: Vec<_> = rows.collect();
        database.write(&rows, Stall::Wait).expect("written");
        database.flush().expect("flushed");
        let (from, to) = (journal(first), journal(first + 999));
        database
            .db()
            .compact_range_cf(family, Some(&*from), Some(&*to));
    }
    let files = || {
        let files = database.db().live_files().expect("files");
        let of_journal = files
            .iter()
            .filter(|file| file.column_family_name == Family::Journal.name());
        of_journal.count()
    };
    assert_eq!(files(), 2);
    let remove = |from, to| {
        let (from, to) = (journal(from), journal(to));
        let range = [Mutation::DeleteRange { from, to }];
        database.write(&range, Stall::Wait).expect("removed");
    };
    // The first file ends with record 1,000, which stays for now.
    remove(1, 1_000);
    assert_eq!(files(), 2);
    assert_eq!(in_family(&database, Family::Journal), 1_001);
    // A checkpoint has flushed before this removal, so it needs both files.
    let kept = database.keep_journal_files();
    remove(1_000, 1_201);
    assert_eq!(files(), 2);
    drop(kept);
    remove(1_201, 1_501);
    assert_eq!((files(), in_family(&database, Family::Journal)), (1, 500));
    // If the process is killed now, this record is lost. The file has the last record that is on the disk.
    let row = Mutation::Put {
        key: journal(2_001),
        value: Bytes::new(),
    };
    database.write(&[row], Stall::Wait).expect("written");
    remove(1_501, 2_001);
    assert_eq!((files(), in_family(&database, Family::Journal)), (1, 1));
    database.flush().expect("flushed");
    remove(1, 2_001);
    let family = in_family(&database, Family::Journal);
    assert_eq!((files(), family), (1, 1));
}

#[test]
fn space_of_deleted_messages_is_freed_on_request() {
    const BYTES: usize = 100 << 10;
    let dir = tempfile::tempdir().expect("dir");
    let store = StoreOptions::default();
    let memory = SharedMemory::new(&store).expect("memory");
    let database = open(dir.path().to_owned(), true, &store, &memory).expect("opened");
    let message = |number: u64| {
        let mut key = key::start(GROUP, Table::Message);
        key.put_u64(number);
        key.freeze()
    };
    for number in 0..100 {
        // Bytes that cannot be compressed.
        let seed = std::iter::successors(Some(number + 1), |x| Some(x * 48_271 % 0x7fff_ffff));
        let value = seed.take(BYTES).map(|x| x as u8).collect::<Vec<_>>();
        let row = Mutation::Put {
            key: message(number),
            value: value.into(),
        };
        database.write(&[row], Stall::Wait).expect("written");
    }
    database.flush().expect("flushed");
    let deleted: Vec<_> = (0..50)
        .map(|number| Mutation::Delete {
            key: message(number),
        })
        .collect();
    database.write(&deleted, Stall::Wait).expect("deleted");
    let (to, from) = (message(98), message(60));
    let range = [Mutation::DeleteRange { from, to }];
    database.write(&range, Stall::Wait).expect("deleted");
    assert!(database.sizes().0 > 90 * BYTES as u64);
    database.free_deleted().expect("freed");
    let left = database.sizes().0;
    assert!(left < 20 * BYTES as u64, "{left}");
    assert_eq!(in_family(&database, Family::Messages), 12);
}

#[test]
fn range_deletion_covers_several_families() {
    let dir = tempfile::tempdir().expect("dir");
    let store = StoreOptions::default();
    let memory = SharedMemory::new(&store).expect("memory");
    let path = dir.path().to_owned();
    let database = open(path, true, &store, &memory).expect("opened");
    database.write(&rows(), Stall::Wait).expect("written");
    let from = Key::from(&key::prefix(GROUP, Table::Step));
    let to = Key::from(&key::prefix(GROUP, Table::Journal));
    database
        .write(&[Mutation::DeleteRange { from, to }], Stall::Wait)
        .expect("deleted");
    let each = rows().len() / TABLES.len();
    let left = Family::ALL.map(|family| in_family(&database, family));
    assert_eq!(left, [each, each, 0, 0, 0, 0, 0, each]);
}

#[test]
fn write_that_must_not_wait_removes_no_journal_records() {
    let dir = tempfile::tempdir().expect("dir");
    let store = StoreOptions::default();
    let memory = SharedMemory::new(&store).expect("memory");
    let database = open(dir.path().to_owned(), true, &store, &memory).expect("opened");
    let record = [Mutation::Put {
        key: journal_key(GROUP, 1),
        value: Bytes::new(),
    }];
    let written = database.write(&record, Stall::Return);
    assert!(written.expect("no error").is_some());
    let (from, to) = (journal_key(GROUP, 1), journal_key(GROUP, 2));
    let removal = [Mutation::DeleteRange { from, to }];
    assert_eq!(database.write(&removal, Stall::Return), Ok(None));
    assert_eq!(in_family(&database, Family::Journal), 1);
}

#[test]
fn stall_writes_no_warning_to_the_disk() {
    let dir = tempfile::tempdir().expect("dir");
    let store = StoreOptions::default();
    let memory = SharedMemory::new(&store).expect("memory");
    let database = open(dir.path().to_owned(), true, &store, &memory).expect("opened");
    // The first file stops all writes, and is too little for a compaction.
    let options = [("level0_stop_writes_trigger", "1")];
    let family = database.family(Family::Others);
    let set = database.db().set_options_cf(family, &options);
    set.expect("RocksDB knows this option");
    let row = [Mutation::Put {
        key: Key::from(b"key"),
        value: Bytes::new(),
    }];
    database.write(&row, Stall::Wait).expect("written");
    database.flush().expect("flushed");
    assert_eq!(database.write(&row, Stall::Return), Ok(None));
    drop(database);
    let log = fs::read_to_string(dir.path().join("LOG")).expect("read");
    assert!(!log.contains("Stopping writes"), "{log}");
}
