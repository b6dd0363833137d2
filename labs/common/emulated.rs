//! Emulated machines: their images, a disk with the programs under test, and what qemu is told.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

/// After this time a machine is switched off, whatever it does.
const MACHINE_SECONDS_MAX: u32 = 3600;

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

/// One end of a network cable between two machines.
pub(crate) fn connected(here: &Path, there: &Path, number: u8) -> Vec<String> {
    let [here, there] = [here, there].map(|end| end.display().to_string());
    let cable = format!("dgram,id=n,local.type=unix,local.path={here},remote.type=unix,remote.path={there}");
    let card = format!("virtio-net-pci,netdev=n,romfile=,mac=52:54:00:00:00:0{number}");
    ["-netdev".to_owned(), cable, "-device".to_owned(), card].to_vec()
}
