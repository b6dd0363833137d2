//! Emulated machines: their images, a disk with the programs under test, and how qemu boots them.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;

/// After this time a machine is switched off, whatever it does.
const MACHINE_SECONDS_MAX: u32 = 3600;

/// How often a machine is booted before a lab gives up.
const BOOTS_MAX: u32 = 3;

/// A machine that has not booted after this time hangs. A boot takes well under a minute.
const BOOT_MAX: Duration = Duration::from_secs(150);

/// What a machine writes to its console before it runs any check.
const BOOTED: &str = "the lab's program has started";

const MEMORY_MIB: u32 = 768;

/// The variable with the directory of the programs to test, if they are others than cargo has built
/// for this test. On an emulated processor, optimized ones save half an hour.
const PROGRAMS: &str = "DISTRILOCK_PROGRAMS";

/// The images of suites; they are built if necessary.
pub(crate) fn images(suites: &[String]) -> Vec<PathBuf> {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/labs/nfs/build");
    let output = Command::new(program).args(suites).stderr(Stdio::inherit()).output().expect("the recipe runs");
    assert!(output.status.success(), "the virtual machines could not be built (it needs root)");
    String::from_utf8(output.stdout).expect("paths are text").lines().map(PathBuf::from).collect()
}

/// The directory with the programs under test.
pub(crate) fn programs() -> PathBuf {
    let built = Path::new(env!("CARGO_BIN_EXE_distrilockd")).parent().expect("it is in a folder").to_owned();
    env::var_os(PROGRAMS).map_or(built, PathBuf::from).canonicalize().expect("the folder of the programs exists")
}

/// A disk that is a tar archive. `add` puts more files into the directory that is packed.
pub(crate) fn payload(scratch: &Path, add: impl FnOnce(&Path)) {
    let folder = scratch.join("payload");
    fs::create_dir(&folder).expect("a fresh folder");
    let itself = env::current_exe().expect("this program");
    let built = programs();
    let command = built.join("distrilock");
    let daemon = built.join("distrilockd");
    let programs = [(&*itself, "payload"), (&*daemon, "distrilockd"), (&*command, "distrilock")];
    for (program, name) in programs {
        fs::copy(program, folder.join(name)).unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    }
    // They consist mostly of symbols.
    succeed(Command::new("strip").args(programs.map(|(_, name)| folder.join(name))));
    package(&folder, scratch);
    add(&folder);
    let disk = scratch.join("payload.tar");
    succeed(Command::new("tar").arg("cf").arg(&disk).arg("-C").arg(&folder).arg("."));
    let length = fs::metadata(&disk).expect("it is there").len().next_multiple_of(1 << 20);
    fs::File::options().write(true).open(&disk).and_then(|file| file.set_len(length)).expect("there is room");
}

/// The files that the package installs, for hosts with systemd: installed by the scripts of every
/// package, with the programs under test.
fn package(folder: &Path, scratch: &Path) {
    let build = format!("BUILD={}", scratch.join("build").display());
    let packaging = |script: &str| Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging").join(script));
    succeed(packaging("build").arg(format!("PROGRAMS={}", folder.display())).arg(&build));
    succeed(packaging("install").arg(format!("DESTDIR={}", folder.join("package").display())).arg(&build));
}

pub(crate) fn succeed(command: &mut Command) {
    let status = command.status();
    assert!(status.as_ref().is_ok_and(ExitStatus::success), "{command:?}: {status:?}");
}

/// The frequency of this host's time stamp counter, which emulated processors read directly. A
/// guest that measures it on a busy host can get it wrong, and its clock then runs far too fast.
/// On x86, Linux shows twice the frequency in MHz as `bogomips` (arch/x86/kernel/tsc.c).
fn counter_khz() -> Option<String> {
    if !cfg!(target_arch = "x86_64") {
        return None;
    }
    let processors = fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = processors.lines().find(|line| line.starts_with("bogomips"))?;
    let (_, value) = line.split_once(':')?;
    let bogomips: f64 = value.trim().parse().ok()?;
    Some(format!("{:.0}", bogomips / 2.0 * 1000.0))
}

/// A virtual machine with an image of the recipe and the programs under test. Its first serial port
/// is its console; the second one has to be added.
pub(crate) fn qemu(image: &Path, scratch: &Path, settings: &str, console: &Path) -> Command {
    let drive = |file: &Path, rest: &str| format!("file={},if=virtio,format=raw,{rest}", file.display());
    let clock = counter_khz().map(|khz| format!("tsc_early_khz={khz}")).unwrap_or_default();
    let append = format!(
        "console=ttyS0 quiet loglevel=4 panic=-1 mitigations=off tsc=reliable random.trust_cpu=on audit=0 apparmor=0 \
         {clock} {settings}"
    );
    // It ends with the thread that starts it.
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "TERM", "timeout", "-k", "5", &MACHINE_SECONDS_MAX.to_string()])
        .arg("qemu-system-x86_64")
        .args(["-machine", "q35", "-accel", "tcg,thread=multi", "-cpu", "max", "-smp", "2"])
        .args(["-m", &MEMORY_MIB.to_string(), "-nodefaults", "-display", "none", "-no-reboot"])
        .arg("-kernel")
        .arg(image.join("vmlinuz"))
        .arg("-initrd")
        .arg(image.join("initramfs.gz"))
        .args(["-append", &append])
        .args(["-drive", &drive(&image.join("disk"), "snapshot=on,cache=unsafe")])
        .args(["-drive", &drive(&scratch.join("payload.tar"), "readonly=on")])
        .args(["-device", "virtio-rng-pci", "-serial", &format!("file:{}", console.display())])
        .stdin(Stdio::null());
    command
}

/// Starts a command of [`qemu`], and waits until the machine calls [`announce_boot`]. While a
/// kernel boots, it changes its own code, over which the emulated processors now and then crash or
/// hang. Such a machine is booted again. If the last boot fails too, the child has already ended.
pub(crate) fn switch_on(qemu: &mut Command, console: &Path) -> Child {
    let mut boots = 0;
    loop {
        boots += 1;
        fs::write(console, "").expect("the folder is ours");
        let mut machine = qemu.spawn().expect("setpriv(1) runs");
        if await_boot(&mut machine, console) {
            return machine;
        }
        switch_off(&mut machine);
        if boots == BOOTS_MAX {
            return machine;
        }
        println!("the kernel behind {} has not booted, so its machine starts once more", console.display());
        for line in last_lines(console) {
            println!("console  {line}");
        }
    }
}

fn await_boot(machine: &mut Child, console: &Path) -> bool {
    let start = Instant::now();
    loop {
        let is_on = is_on(machine);
        if read(console).contains(BOOTED) {
            return true;
        }
        if !is_on || start.elapsed() > BOOT_MAX {
            return false;
        }
        thread::sleep(Duration::from_millis(200));
    }
}

/// Inside a machine: tells the host that the boot has succeeded.
pub(crate) fn announce_boot() {
    fs::write("/dev/ttyS0", format!("{BOOTED}\n")).expect("the machine has a console");
}

/// Ends a machine, and waits for its process.
pub(crate) fn switch_off(machine: &mut Child) {
    if is_on(machine) {
        // timeout(1) passes it on to qemu.
        let process = Pid::from_raw(machine.id().try_into().expect("process ids are small"));
        let _ = signal::kill(process, Signal::SIGTERM);
        let _ = machine.wait();
    }
}

fn is_on(machine: &mut Child) -> bool {
    machine.try_wait().expect("it is our child").is_none()
}

/// The end of a machine's console.
pub(crate) fn last_lines(console: &Path) -> Vec<String> {
    let text = read(console);
    let older = text.lines().count().saturating_sub(40);
    text.lines().skip(older).map(str::to_owned).collect()
}

fn read(console: &Path) -> String {
    String::from_utf8_lossy(&fs::read(console).unwrap_or_default()).into_owned()
}

/// One end of a network cable between two machines.
pub(crate) fn connected(here: &Path, there: &Path, number: u8) -> Vec<String> {
    let [here, there] = [here, there].map(|end| end.display().to_string());
    let cable = format!("dgram,id=n,local.type=unix,local.path={here},remote.type=unix,remote.path={there}");
    let card = format!("virtio-net-pci,netdev=n,romfile=,mac=52:54:00:00:00:0{number}");
    ["-netdev".to_owned(), cable, "-device".to_owned(), card].to_vec()
}
